"""The benchmark of the client's CPU time for a lone write."""

import re
import subprocess
import sys

import pytest

from benchmarks.clients.lone_writes import CONTROL, THIS, report
from benchmarks.programs import HERE

pytestmark = pytest.mark.long


def test_ratios_are_taken_within_each_turn():
    lines = list(report({"old": (1, 2, 4), "new": (3, 1, 3.2)}))
    assert lines == ["  old: 2.00 (1.00 to 4.00)", "  new: 3.00 (1.00 to 3.20); over old 0.80 (0.50 to 3.00)"]


@pytest.mark.nightly
def test_a_small_run_has_a_control_for_each_statistic_and_leaves_nothing(tmp_path):
    options = f"--turns 2 --writes 3 --pause-ms 1 --nodes 1 --path {tmp_path}"
    command = [sys.executable, "-m", "benchmarks.lone_writes", *options.split()]
    ran = subprocess.run(command, cwd=HERE.parent, capture_output=True, text=True, timeout=280, check=False)
    assert ran.returncode == 0, ran.stderr
    assert re.findall(r"^  (.+?):", ran.stdout, re.MULTILINE) == [THIS, CONTROL] * 4
    assert list(tmp_path.iterdir()) == []
