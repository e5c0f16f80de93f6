"""Neither strangers nor a failed rotation push lines out of the audit log."""

import errno
import json
import os
import resource
import shutil
from pathlib import Path

import pytest

from penstock.node.cluster.vitals.conditions import of_audit_log
from penstock.node.guard.access import audit as module
from penstock.node.guard.access.audit import MAX_UNKNOWN, REPEATED_MS, AuditLog
from penstock.node.guard.access.identity import CallerIdentity

pytestmark = pytest.mark.long

ROOT = CallerIdentity("root", "127.0.0.1", "password")


def test_different_refusals_of_strangers_are_only_counted_above_a_number(tmp_path: Path) -> None:
    now_ms = [1_000_000]
    audit = AuditLog(tmp_path / "audit.log", lambda: now_ms[0])
    for number in range(10 * MAX_UNKNOWN):
        audit.unknown("10.0.0.1", "Publish", f"user 'u{number}' does not exist")
    now_ms[0] += REPEATED_MS
    audit.unknown("10.0.0.2", "Publish", "a minute later")
    audit.close()
    lines = [json.loads(line) for line in (tmp_path / "audit.log").read_text().splitlines()]
    assert len(lines) == MAX_UNKNOWN + 3
    assert sum(line.get("repeated", 1) for line in lines) == 10 * MAX_UNKNOWN + 1
    assert "a minute later" in lines[MAX_UNKNOWN + 1].values()


def events_in(path):
    return [json.loads(line)["event"] for line in path.read_text().splitlines()]


@pytest.fixture
def full(tmp_path, monkeypatch):
    """An audit log whose file must be rotated before each further line."""
    monkeypatch.setattr(module, "MAX_FILE_BYTES", 1)
    audit = AuditLog(tmp_path / "audit.log", lambda: 0)
    audit.changed(ROOT, "first", {})
    yield audit
    audit.close()


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize("most_bytes", [1, module.MAX_FILE_BYTES])
def test_the_next_line_after_somebody_has_moved_the_file_goes_to_a_new_one(
    full, tmp_path, monkeypatch, most_bytes, is_replaced
):
    monkeypatch.setattr(module, "MAX_FILE_BYTES", most_bytes)
    (tmp_path / "audit.log").rename(tmp_path / "archived")
    if is_replaced:  # as by logrotate
        (tmp_path / "audit.log").touch()
    full.changed(ROOT, "second", {})
    assert [events_in(path) for path in sorted(tmp_path.iterdir())] == [["first"], ["second"]]


def test_lines_that_cannot_be_written_are_reported():
    audit = AuditLog(Path("/dev/full"), lambda: 0) if Path("/dev/full").exists() else pytest.skip("no /dev/full")
    audit.changed(ROOT, "lost", {})
    audit.close()
    (found,) = of_audit_log(2, audit.failure)
    assert found.message == "broker 2 has lost lines of the audit log /dev/full: No space left on device"


@pytest.mark.parametrize("failing", ["open", "replace"])
def test_a_failed_rotation_fails_no_call_and_loses_no_line(full, tmp_path, monkeypatch, caplog, failing):
    full.changed(ROOT, "second", {})
    real, meanwhile = getattr(os, failing), ["meanwhile"] * 2 * module.KEPT_FILES

    def refuse(path, *arguments):
        if Path(path).name == "audit.log":
            raise OSError(errno.ENOSPC, "No space left on device")
        return real(path, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(os, failing, refuse)
        for event in meanwhile:
            full.changed(ROOT, event, {})
    assert full.failure == f"cannot rotate the audit log {tmp_path / 'audit.log'}: No space left on device"
    full.changed(ROOT, "third", {})
    assert [events_in(path) for path in sorted(tmp_path.iterdir())] == [["third"], ["second", *meanwhile], ["first"]]
    assert not list(of_audit_log(2, full.failure))
    assert caplog.text.count("cannot rotate the audit log") == 1


def test_a_line_that_fits_only_in_part_is_reported_and_spoils_no_other(tmp_path):
    """The limit on the size of files ends a write early, as a disk does that fills up. Python ignores its signal."""
    audit, limits = AuditLog(tmp_path / "audit.log", lambda: 0), resource.getrlimit(resource.RLIMIT_FSIZE)
    audit.changed(ROOT, "first", {"padding": "x" * 10_000_000})  # so that pytest's own files stay below the limit
    resource.setrlimit(resource.RLIMIT_FSIZE, ((tmp_path / "audit.log").stat().st_size + 30, limits[1]))
    try:
        audit.changed(ROOT, "lost", {})
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert audit.failure == f"has lost lines of the audit log {tmp_path / 'audit.log'}: File too large"
    audit.changed(ROOT, "third", {})
    audit.close()
    assert events_in(tmp_path / "audit.log") == ["first", "third"]


def test_a_line_for_a_file_whose_folder_was_deleted_is_lost(tmp_path):
    (folder := tmp_path / "logs").mkdir()
    audit = AuditLog(folder / "audit.log", lambda: 0)
    shutil.rmtree(folder)
    audit.changed(ROOT, "lost", {})
    audit.close()
    assert audit.failure == f"has lost lines of the audit log {folder / 'audit.log'}: No such file or directory"
