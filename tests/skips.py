"""The skips that continuous integration accepts. With `--strict-skips`, any other skip fails its test.

A test is skipped where it lacks a tool, so that `make test` passes for everybody. But a run that is to prove something
must not turn green because a tool is gone: .ci/tools installs them, and LISTED has the rest, each with its reason.
"""

import os
from collections.abc import Generator
from dataclasses import dataclass

import pytest

from tests.entries import is_in


@dataclass(frozen=True)
class Skip:
    """A skip that is accepted."""

    entry: str
    """The tests, as in `tests.entries`."""
    says: str
    """A part of the reason that the test gives."""
    why: str
    """Why continuous integration does without these tests."""
    applies: bool = True
    """Whether that holds on this machine."""


IS_ROOT = os.geteuid() == 0
NEEDS_ROOT = "only root can mount a file system, or load a loop device"
LISTED = (
    Skip("client/test_uwsgi.py", "pip install uwsgi", "uWSGI has no wheel, and takes a minute to compile"),
    Skip("backup/locations/test_folder_owner.py", "needs root", "only root can give files away", not IS_ROOT),
    Skip("console/test_record_pages.py", "LibreOffice is not installed", "it takes 400 MB, for one nightly test"),
    Skip("deploy/test_container.py", "systemd-analyze is not installed", "it needs a system with systemd"),
    Skip("deploy/test_packaging.py", "a later version of Python", "no runner has a later Python"),
    Skip("node/services/rpc/test_server.py", "has no List", "the locked version of grpcio lacks this call"),
    Skip("simulation/kernel/test_rpc_contract.py", "on a busy machine", "the simulated half of this case runs"),
    Skip("storage/test_checkpoints.py", "preadv2", "the build of Python decides this"),
    Skip("storage/test_checkpoints.py", "does not tell what is cached", "the file system decides this"),
    *(
        Skip(entry, says, NEEDS_ROOT, not IS_ROOT)
        for entry in ("backup/", "chaos/", "cluster/", "mirror/", "raft/test_journal_full.py", "storage/")
        for says in ("disks are not possible here", "and root", "xfsprogs, root")
    ),
)


def is_listed(test: str, reason: str) -> bool:
    """Say whether a test or a file, named as in `tests.entries`, may be skipped here for this reason."""
    return any(skip.applies and skip.says in reason and is_in(test, (skip.entry,)) for skip in LISTED)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add --strict-skips."""
    text = "fail a test that is skipped, unless tests/skips.py lists it (.ci/run)"
    parser.getgroup("penstock").addoption("--strict-skips", action="store_true", help=text)


def _judged[Report: (pytest.TestReport, pytest.CollectReport)](report: Report, config: pytest.Config) -> Report:
    if config.option.strict_skips and report.skipped and not hasattr(report, "wasxfail"):
        _, _, reason = report.longrepr
        if not is_listed(report.nodeid.removeprefix("tests/"), reason):
            report.outcome = "failed"
            report.longrepr = f"{reason}\nThis skip is not listed: install what is missing, or see tests/skips.py."
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Judge the skip of a test."""
    return _judged((yield), item.config)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Judge the skip of a whole file."""
    return _judged((yield), collector.config)
