"""The tutorial, followed from its own text in one shell, on real nodes. What it shows is what is printed.

A `python` block is saved under the name in its first line, and a `diff` block changes the file that is named last
before it. A `shell` block is typed, and must print the `text` block after it, or nothing if there is none. The number
of spaces does not count. `…` stands for any text within a line, or for any lines if it stands alone.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.docs.repository import ROOT
from tests.nodes import formatted, running

PAGE = (ROOT / "docs" / "tutorial.md").read_text()
ADDRESS = "127.0.0.1:9092"
"""Of the reader's first node. The test has its own, on a free port."""
INSTALLS = "pip install"
"""The block with these words is not typed: tests/deploy/test_packaging.py installs Penstock."""
REPEAT = "Repeat the next command until"
REPEAT_S = 60


class Step(NamedTuple):
    """A block of the page."""

    before: str
    """The prose since the previous block."""
    language: str
    text: str
    shown: str
    """What the page says that it prints."""


def steps(page: str) -> list[Step]:
    found = re.findall(r"(.*?)^```(\w*)\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?", page, re.MULTILINE | re.DOTALL)
    return [Step(*parts) for parts in found]


def fits(shown: str, printed: str) -> bool:
    def lines(text: str) -> list[str]:
        return [" ".join(line.split()) + "\n" for line in text.splitlines() if line.strip()]

    pattern = "".join(r"(?:.*\n)*" if line == "…\n" else re.escape(line).replace("…", ".*") for line in lines(shown))
    return re.fullmatch(pattern, "".join(lines(printed))) is not None


def patched(text: str, diff: str) -> str:
    old, new = ("".join(line[1:] for line in diff.splitlines(keepends=True) if line[0] != sign) for sign in "+-")
    assert text.count(old) == 1, f"the file does not have these lines once:\n{old}"
    return text.replace(old, new)


class Terminal:
    """One bash, which keeps its variables and its jobs from block to block."""

    def __init__(self, bash: subprocess.Popen[str], folder: Path) -> None:
        self._bash, self._folder = bash, folder

    def type(self, commands: str) -> str:
        """Run commands to their end. Return their standard output and error, as a terminal shows them."""
        assert self._bash.stdin is not None
        assert self._bash.stdout is not None
        self._bash.stdin.write(f"{{\n{commands}}} >.printed 2>&1 </dev/null; echo\n")
        self._bash.stdin.flush()
        assert self._bash.stdout.readline(), f"the shell has ended at\n{commands}"
        printed = self._folder / ".printed"
        text = printed.read_text()
        printed.unlink()  # jobs in the background keep the old file
        return text


@contextlib.contextmanager
def terminal(folder: Path) -> Iterator[Terminal]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")} | {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PYTHONUNBUFFERED": "1",  # the order of a terminal
        "PYTHONUTF8": "1",
        "COLUMNS": "200",
    }
    pipe = subprocess.PIPE
    with subprocess.Popen(
        ["bash"], stdin=pipe, stdout=pipe, text=True, cwd=folder, env=environment, start_new_session=True
    ) as bash:
        try:
            yield Terminal(bash, folder)
        finally:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(bash.pid, signal.SIGKILL)


def check(shell: Terminal, step: Step) -> None:
    """Type a block, again and again if the page says so."""
    deadline = time.monotonic() + (REPEAT_S if REPEAT in step.before else 0)
    while not fits(step.shown, printed := shell.type(step.text)):
        assert time.monotonic() < deadline, f"{step.text}\nprinted\n\n{printed}\nbut the page shows\n\n{step.shown}"


@pytest.mark.long
@pytest.mark.skipif(shutil.which("bash") is None, reason="the tutorial is typed into bash")
def test_the_tutorial_prints_what_it_shows(tmp_path: Path) -> None:
    # `penstock dev up` finds this cluster. One that it made itself would take the ports of the user's own.
    cluster = formatted(tmp_path / "cluster" / "dev", make_plan(free_ports(6), limits=CALM))
    with running(cluster), terminal(tmp_path) as shell:
        for step in steps(PAGE.replace(ADDRESS, cluster.plan.nodes[0].bootstrap)):
            if step.language == "python":
                (tmp_path / step.text.partition("\n")[0].removeprefix("# ")).write_text(step.text)
            elif step.language == "diff":
                file = tmp_path / re.findall(r"`(\w+\.py)`", step.before)[-1]
                file.write_text(patched(file.read_text(), step.text))
            elif INSTALLS not in step.text:
                check(shell, step)
        assert DevCluster.find(cluster.home) is None  # the last step has removed this cluster, and no other


def test_every_block_of_the_page_is_a_step_or_its_output() -> None:
    found = steps(PAGE)
    assert {step.language for step in found} == {"shell", "python", "diff"}
    assert all(step.language == "shell" for step in found if step.shown)
    assert PAGE.count("```") == 2 * sum(1 + bool(step.shown) for step in found)
    assert [INSTALLS in step.text for step in found].count(True) == 1


@pytest.mark.parametrize(
    ("shown", "printed", "expected"),
    [
        ("lag  … ms\n", "lag 12   ms\n\n", True),
        ("…\nlast\n", "one\ntwo\nlast\n", True),
        ("lag 0\n", "lag 10\n", False),
        ("one…\n", "one\ntwo\n", False),
        ("…\nlast\n", "last\nmore\n", False),
        ("", "a warning\n", False),
    ],
)
def test_only_what_the_page_leaves_out_may_differ(shown: str, printed: str, *, expected: bool) -> None:
    assert fits(shown, printed) == expected
