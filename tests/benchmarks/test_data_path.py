"""What a small batch costs a leader and two followers. It is a count, which load changes only by a few ticks."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

MOST_CALLS = 155


def test_a_small_batch_takes_few_calls_of_python_functions(tmp_path):
    command = [sys.executable, "-m", "benchmarks.data_path", "--calls", "--rounds", "4", "--path", str(tmp_path)]
    printed = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=True).stdout
    assert 0 < int(re.search(r"a batch: (\d+) calls", printed)[1]) <= MOST_CALLS
