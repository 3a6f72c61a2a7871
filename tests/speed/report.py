"""Results as text."""

import comparison
from speed.cases import CASES, OURS
from speed.results import Results

COLUMNS = {
    "rate": "msg/s",
    "p50": "p50 ms",
    "p99": "p99",
    "p99.9": "p99.9",
    "cpu_us": "µs/msg",
    "entries": "entries",
    "generator_us": "client µs",
    "jit_us": "JIT µs",
    "raft_us": "Raft µs",
    "raft_percent": "Raft %",
    "disk_bytes": "disk B",
    "disk_per_log": "disk/log",
    "backlog_rate": "backlog/s",
}

LEGEND = """\
Figures are medians of the rounds. µs/msg: CPU time of all three servers; client: of the generator; JIT: the part of
both that went into compiling, near 0 once JVMs are warm; Raft: of the leader's Raft thread, also as its share of the
leader. entries: log entries for a message.
disk B: what reached one server's device during the run, for a message; disk/log: for a byte of the log.
backlog/s: the messages that a consumer group read from the disk meanwhile.
ratio: RaftMQ's rate divided by that of the row (lowest-highest round)."""


def text(results: Results, markdown: bool) -> str:
    setting = [f"{name}: {value}" for name, value in {"profile": results.profile, **results.setting}.items()]
    measured = [(case, system) for case, systems in results.runs.items() for system in systems]
    blocks = [setting]
    if rows := [_row(results, case, system) for case, system in measured if case in CASES]:
        table = comparison.markdown_table if markdown else comparison.text_table
        blocks += [[table(["case", "system", *COLUMNS.values(), "ratio"], rows)], [LEGEND]]
    blocks.append([_line(results, case, system) for case, system in measured if case not in CASES])
    return "\n\n".join("\n".join(lines) for lines in blocks if lines)


def _row(results: Results, case: str, system: str) -> list[str]:
    ratios = [] if system == OURS or CASES[case].rate else results.ratios("rate", (case, OURS), (case, system))
    cells = [comparison.number(results.median(case, system, figure)) for figure in COLUMNS]
    return [CASES[case].title, system, *cells, comparison.ratio_text(ratios) if ratios else ""]


def _line(results: Results, case: str, system: str) -> str:
    names = dict.fromkeys(name for run in results.rounds(case, system) for name in run)
    figures = ", ".join(f"{name} {comparison.number(results.median(case, system, name))}" for name in names)
    return f"{case}: {figures}" if case == system else f"{case}, {system}: {figures}"
