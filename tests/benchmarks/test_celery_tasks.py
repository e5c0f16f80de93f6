"""The benchmark that compares Celery on Penstock and on Redis."""

import re
import shutil
import subprocess
import sys

import pytest

from benchmarks.clients.celery_tasks import RATE, REDIS, report
from benchmarks.peers.redis_server import PROGRAM
from benchmarks.programs import HERE

pytestmark = pytest.mark.long


def test_ratios_are_taken_within_each_turn():
    rates = {REDIS: (100, 200, 400), "ours": (300, 100, 320)}
    lines = list(report({name: [{RATE: rate} for rate in its] for name, its in rates.items()}))
    assert lines == [RATE, "  Redis: 200 (100 to 400)", "  ours: 300 (100 to 320); over Redis 0.80 (0.50 to 3.00)"]


@pytest.mark.nightly
@pytest.mark.skipif(shutil.which(PROGRAM) is None, reason=f"{PROGRAM} is not installed")
def test_a_small_run_changes_the_order_of_its_turns_and_leaves_nothing(tmp_path):
    options = f"--turns 2 --tasks 10 --lone 2 --callers 2 --children 1 --path {tmp_path}"
    command = [sys.executable, "-m", "benchmarks.celery_tasks", *options.split()]
    ran = subprocess.run(command, cwd=HERE.parent, capture_output=True, text=True, timeout=280, check=False)
    assert ran.returncode == 0, ran.stderr
    order = [REDIS, "one node", "three nodes"]
    assert re.findall(r"^\d: (.+?):", ran.stdout, re.MULTILINE) == order + order[::-1]
    assert ran.stdout.count("over Redis") == 2
    assert list(tmp_path.iterdir()) == []
