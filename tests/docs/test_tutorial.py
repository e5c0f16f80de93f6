"""The tutorial, followed from its own text in one shell, on real nodes. What it shows is what is printed.

A `python` block is saved under the name in its first line, and a `diff` block changes the file that is named last
before it. A `shell` block is typed, and must print the `text` block after it, or nothing if there is none.
"""

import re
import shutil
from pathlib import Path

import pytest

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.docs.repository import ROOT
from tests.docs.terminal import INSTALLS, check, fits, steps, terminal
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

PAGE = (ROOT / "docs" / "tutorial.md").read_text()
ADDRESS = "127.0.0.1:9092"
"""Of the reader's first node. The test has its own, on a free port."""


def patched(text: str, diff: str) -> str:
    old, new = ("".join(line[1:] for line in diff.splitlines(keepends=True) if line[0] != sign) for sign in "+-")
    assert text.count(old) == 1, f"the file does not have these lines once:\n{old}"
    return text.replace(old, new)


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
