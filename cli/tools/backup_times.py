"""The option --before of `penstock backup`, and what the commands say about the times of backups."""

from typing import Any

import typer

from penstock.backup.formats.backup_format import time_of
from penstock.backup.plans.backup_times import TOLERANCE_MS, BackupTime, TimedChoice
from penstock.backup.restore.backup_choice import BackupBefore
from penstock.cli.common.output import say
from penstock.cli.common.times import parse_time, time_text
from penstock.client.clock import SystemClock

LAST_TIME_MS = 253_402_300_799_000
"""The end of the year 9999, after which no backup can be named."""


def before_option(text: str | None, name: str | None) -> BackupBefore | None:
    """Parse --before. The search that it returns says what it has chosen, before anything is done with that."""
    if text is None:
        return None
    if name:
        raise typer.BadParameter("it chooses the backup, so leave --backup out", param_hint="--before")
    before_ms = min(max(parse_time(text, "--before"), 0), LAST_TIME_MS)

    def tell(choice: TimedChoice) -> None:
        made = f", made at {time_text(choice.time_ms or 0)}"
        say(f"--before is {time_text(before_ms)} (UTC); the last backup before that time is {choice.name}{made}")
        for warning in _warnings(before):
            say(f"warning: {warning}")

    before = BackupBefore(before_ms, SystemClock().wall_ms(), tell)
    return before


def _warnings(before: BackupBefore) -> list[str]:
    warnings = []
    if before.before_ms > before.now_ms:
        text = f"that time is in the future, since it is now {time_text(before.now_ms)}"
        warnings.append(f"{text}. A time without a zone is read as UTC: add yours, as in 2026-01-31T14:00+02:00")
    if before.choice.doubt:
        advice = "See `backup list`, and choose with --backup"
        warnings.append(f"which backup is the last before that time is in doubt: {before.choice.doubt}. {advice}")
    return warnings


def before_fields(before: BackupBefore | None) -> dict[str, Any]:
    """Return the fields of a JSON document that say how --before was read, and what it has chosen."""
    if before is None:
        return {}
    name, time_ms, doubt = before.choice
    chosen = {"backup": name, "backup_time": None if time_ms is None else time_text(time_ms)}
    flags = {"is_future": before.before_ms > before.now_ms, "doubt": doubt or None}
    return {"before": {"time": time_text(before.before_ms), **chosen, **flags}}


def time_cell(name: str, time: BackupTime) -> str | None:
    """Return the true time of a backup, or both that it may have, unless its name tells it."""
    if all(abs(ms - time_of(name)) <= TOLERANCE_MS for ms in time):
        return None
    return " or ".join(map(time_text, dict.fromkeys(time)))
