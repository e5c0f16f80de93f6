"""Strangers cannot push other lines out of the audit log."""

import json
from pathlib import Path

from penstock.node.guard.access.audit import MAX_UNKNOWN, REPEATED_MS, AuditLog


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
