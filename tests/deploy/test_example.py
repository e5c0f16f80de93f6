"""The stream processor of `examples/totals`: its check finds wrong totals; and the whole example, once, with kills."""

import os
import random
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from examples.totals.__main__ import verdict
from examples.totals.orders import CUSTOMERS, Orders

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]


@pytest.fixture
def orders() -> Orders:
    orders = Orders("127.0.0.1:1", random.Random(1))  # never opened
    orders.expected[CUSTOMERS[0]] = 7
    orders.count = 2
    return orders


@pytest.mark.parametrize(
    ("found", "good"),
    [
        ({CUSTOMERS[0]: 7}, True),
        ({CUSTOMERS[0]: 14}, False),
        ({CUSTOMERS[0]: 4}, False),
        ({}, False),
        ({CUSTOMERS[0]: 7, CUSTOMERS[1]: 1}, False),
    ],
)
def test_a_wrong_total_is_found(orders: Orders, found: dict[bytes, int], *, good: bool) -> None:
    assert verdict(orders, found, "no run") is good


@pytest.mark.nightly
def test_the_totals_are_exact_after_kills_and_nothing_is_left(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "examples.totals", "--kills", "3"],
        cwd=ROOT,
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"3 kills: {len(CUSTOMERS)} of {len(CUSTOMERS)} totals are exact" in done.stdout
    assert_nothing_is_left(tmp_path)


@pytest.mark.nightly
def test_an_interrupted_example_leaves_nothing(tmp_path: Path) -> None:
    with subprocess.Popen(
        [sys.executable, "-m", "examples.totals"],
        cwd=ROOT,
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as example:
        assert example.stdout is not None
        lines = []
        for line in example.stdout:
            lines.append(line)
            if "kill -9" in line:
                example.send_signal(signal.SIGINT)
                example.send_signal(signal.SIGTERM)
    assert example.returncode == 130
    assert all(line.startswith("[") for line in lines), lines
    assert_nothing_is_left(tmp_path)


def assert_nothing_is_left(home: Path) -> None:
    assert not list(home.iterdir())
    running = subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True, check=True).stdout
    assert str(home) not in running
