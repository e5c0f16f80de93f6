"""A backup that a release's command has made on a machine with a wrong clock (see left_data.py)."""

import os
import subprocess
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from tests.commands import run_process
from tests.released.restore_contents import ORIGIN

WRONG_TIME = datetime(2020, 1, 1, tzinfo=UTC)
AT_THE_WRONG_TIME = f"""
import runpy, time_machine

with time_machine.travel({WRONG_TIME.timestamp()}):
    runpy.run_module("penstock", run_name="__main__")
"""


def fill(bootstrap: str, released: Sequence[str], location: Path) -> None:
    """Back a topic up to a folder that has the wrong clock too. `released` runs a program with the release's code."""
    arguments = ("backup", "create", location, "--topics", ORIGIN, "-b", bootstrap)
    subprocess.run([*released, sys.executable, "-Pc", AT_THE_WRONG_TIME, *arguments], check=True)
    for path in location.rglob("*"):
        os.utime(path, 2 * (WRONG_TIME.timestamp(),))


def check_the_true_time(location: Path) -> None:
    """Only the name of an empty object has the cluster's time."""
    (stored,) = location.glob("backups/*.time")
    (listed,) = run_process("backup", "list", location, "--format", "json").json["backups"]
    true_time = datetime.strptime(stored.stem.partition("_")[2], "%Y-%m-%dT%H-%M-%S.%f%z")
    assert datetime.fromisoformat(listed["time"]) == true_time > WRONG_TIME
