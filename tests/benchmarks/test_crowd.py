"""The benchmark that compares many producers with four."""

import re
import subprocess
import sys

import pytest

from benchmarks.load.crowd import Round, report
from benchmarks.programs import HERE

pytestmark = pytest.mark.nightly


def rounds(*stats):
    return [Round(mb_s, 250, nodes_ms, 10, 0, 0) for mb_s, nodes_ms in stats]


def test_ratios_are_taken_within_each_turn(capsys):
    report({"four": rounds((10, 40), (20, 20), (40, 10)), "many": rounds((9, 40), (10, 40), (32, 11))})
    expected = "many over four: MB/s 0.80 (0.50 to 0.90); the nodes' CPU for a MB 1.10 (1.00 to 2.00)"
    assert capsys.readouterr().out.splitlines()[-1] == expected


def test_a_small_run_changes_the_order_of_its_rounds_and_leaves_nothing(tmp_path):
    options = f"--producers 3 --processes 2 --seconds 0.1 --turns 2 --path {tmp_path}"
    command = [sys.executable, "-m", "benchmarks.crowd", *options.split()]
    ran = subprocess.run(command, cwd=HERE.parent, capture_output=True, text=True, timeout=300, check=False)
    assert ran.returncode == 0, ran.stderr
    assert re.findall(r"^\d: (\w+)", ran.stdout, re.MULTILINE) == ["four", "3", "control", "3", "control", "four"]
    assert re.findall(r"^(.*) over four", ran.stdout, re.MULTILINE) == ["3 producers", "control"]
    assert list(tmp_path.iterdir()) == []
