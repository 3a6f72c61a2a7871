# Prints three numbers for the log of a stage: tests that passed, that failed, and that are open.
#
# Scripts and pytest print a line PASS or FAIL for each check. cargo's tests and the simulation announce their number,
# print a line for each, and end with their totals. Without those, what was announced and not reported is open.

function end_unfinished() {
  good += ok
  bad += failed
  if (announced > ok + failed + ignored) open += announced - ok - failed - ignored
  announced = ok = failed = ignored = 0
}

/^PASS / { good++ }
/^FAIL / { bad++ }
/^running [0-9]+ tests?$/ { end_unfinished(); announced = $2 }
announced && /^test .* \.\.\. ok$/ { ok++ }
announced && /^test .* \.\.\. FAILED$/ { failed++ }
announced && /^test .* \.\.\. ignored/ { ignored++ }
/^test result: / { good += $4; bad += $6; announced = ok = failed = ignored = 0 }
END { end_unfinished(); print good + 0, bad + 0, open + 0 }
