"""The option --checks, which prints results as the PASS and FAIL lines that tests/run counts."""

import re

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--checks", action="store_true", help="print each test's output, with PASS and FAIL lines")


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("checks") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(CheckReporter(config))


class CheckReporter:
    """Counts a script as the checks it prints, and any other test as one. A skipped test counts as failed."""

    def __init__(self, config: pytest.Config) -> None:
        self.terminal = config.get_terminal_writer()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        output = "".join(text for title, text in report.sections if title.endswith(f" {report.when}"))
        if report.when == "call":
            self.terminal.line(f"\n--- {report.nodeid}, {report.duration:.0f} s")
        if output:
            self.terminal.line(f"\n{output.rstrip()}")
        if report.passed:
            if report.when == "call" and not re.search("^PASS ", output, re.MULTILINE):
                self.terminal.line(f"PASS {report.nodeid}")
        elif not re.search("^FAIL ", output, re.MULTILINE):
            self.terminal.line(f"\nFAIL {report.nodeid}: {report.when} {report.outcome}")
        self.terminal.flush()
