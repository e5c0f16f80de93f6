"""How the benchmark of compaction finds the process that compacts."""

import os
import subprocess
import sys

import pytest

from benchmarks.storage.dropping import COMPACTOR, compactors

pytestmark = pytest.mark.nightly


def test_only_children_that_compact_are_found():
    waiting = [sys.executable, "-c", "print(flush=True); input()"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*waiting, COMPACTOR], **pipes) as compactor, subprocess.Popen(waiting, **pipes) as other:
        for child in (compactor, other):
            child.stdout.readline()
        assert {compactor.pid, other.pid} & set(compactors(os.getpid())) == {compactor.pid}
        assert compactors(other.pid) == []
        for child in (compactor, other):
            child.communicate(b"\n")
