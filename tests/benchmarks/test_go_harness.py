"""Runs the tests of what the clients in Go share."""

import shutil
import subprocess

import pytest

from benchmarks.go_programs import HERE

pytestmark = pytest.mark.nightly


@pytest.mark.skipif(shutil.which("go") is None, reason="needs Go")
def test_the_loops() -> None:
    done = subprocess.run(["go", "test", "."], cwd=HERE / "go_harness", capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
