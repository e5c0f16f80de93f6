"""Neither strangers nor a failed rotation push lines out of the audit log."""

import errno
import json
import os
from pathlib import Path

import pytest

from penstock.node.guard.access import audit as module
from penstock.node.guard.access.audit import MAX_UNKNOWN, REPEATED_MS, AuditLog
from penstock.node.guard.access.identity import CallerIdentity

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


def test_a_file_that_somebody_has_moved_away_is_replaced_at_the_next_rotation(full, tmp_path):
    (tmp_path / "audit.log").rename(tmp_path / "archived")
    full.changed(ROOT, "second", {})
    assert events_in(tmp_path / "audit.log") == ["second"]


@pytest.mark.parametrize("failing", ["open", "replace"])
def test_a_failed_rotation_fails_no_call_and_loses_no_older_file(full, tmp_path, monkeypatch, caplog, failing):
    full.changed(ROOT, "second", {})
    real = getattr(os, failing)

    def refuse(path, *arguments):
        if Path(path).name == "audit.log":
            raise OSError(errno.ENOSPC, "No space left on device")
        return real(path, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(os, failing, refuse)
        for _ in range(2 * module.KEPT_FILES):
            full.changed(ROOT, "not written", {})
    full.changed(ROOT, "third", {})
    assert [events_in(path) for path in sorted(tmp_path.iterdir())] == [["third"], ["second"], ["first"]]
    assert caplog.text.count("cannot write the audit log") == 1
