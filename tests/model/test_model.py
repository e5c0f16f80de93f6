"""The checked model of the replication rules, within small bounds. `make model` looks further."""

import shutil
import subprocess
from pathlib import Path

import pytest

FOLDER = Path(__file__).parent
TARGET = FOLDER.parents[1] / "build" / "model"

SMALL = "emptied=1 filled=1 log=1 values=1 open=1 alter=1 retain=1 messages=3"
"""A replica that has lost its disk comes back while the start of the log moves."""

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.skipif(shutil.which("cargo") is None, reason="the model is in Rust, and cargo is not installed"),
]


@pytest.fixture(scope="module")
def program() -> Path:
    manifest, target = str(FOLDER / "Cargo.toml"), str(TARGET)
    subprocess.run(
        ["cargo", "build", "--release", "--locked", "--offline", "--manifest-path", manifest, "--target-dir", target],
        check=True,
    )
    return TARGET / "release" / "penstock-model"


def run(program: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([program, *arguments], capture_output=True, text=True, check=False)


def trace_without(switch: str) -> list[str]:
    lines = (FOLDER / "traces.txt").read_text().splitlines()
    (line,) = (line for line in lines if line.startswith(f"walk without={switch} "))
    return line.split()


def test_the_rules_hold_in_all_states_within_small_bounds(program: Path) -> None:
    done = run(program, "explore", *SMALL.split())
    assert done.returncode == 0, done.stdout + done.stderr
    assert "exhausted" in done.stdout


@pytest.mark.parametrize("switch", ["43-within,43-obeys", "19-once"])
def test_a_part_of_the_rules_is_missed_when_it_is_taken_out(program: Path, switch: str) -> None:
    trace = trace_without(switch)
    broken = run(program, *trace)
    assert broken.returncode == 1
    assert "VIOLATION" in broken.stdout
    complete = run(program, *(word for word in trace if not word.startswith("without=")))
    assert complete.returncode == 0, complete.stdout
