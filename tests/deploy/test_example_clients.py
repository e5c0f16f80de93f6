"""The programs in examples/clients do what docs/any-language.md says, by the commands that stand there."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.client.security.credentials import credentials_from
from tests.nodes import formatted, running

pytestmark = pytest.mark.nightly

ROOT = Path(__file__).parents[2]
TIMEOUT_S = 800  # a first run compiles gRPC
TOOLS = {"Python": "python3", "Node.js": "npm", "Go": "go", "Java": "mvn", "Rust": "cargo"}


def commands(heading: str) -> str:
    """The commands below a heading of the page."""
    page = (ROOT / "docs" / "any-language.md").read_text()
    found = re.search(rf"^## {re.escape(heading)}\n.*?^```shell\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    assert found
    return found[1]


def run(script: str, folder: Path, environment: dict[str, str]) -> str:
    shell = ["bash", "-euc", script]
    done = subprocess.run(
        shell, cwd=folder, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return done.stdout


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """That of a stranger who has typed what the page says first."""
    cluster: DevCluster = formatted(tmp_path_factory.mktemp("secured"), make_plan(free_ports(2), secure=True))
    with running(cluster):
        by_name = cluster.plan.nodes[0].bootstrap.replace("127.0.0.1", "localhost")  # as on the page
        found = os.environ | cluster.client_environment | {"PENSTOCK_BOOTSTRAP": by_name}
        found["PATH"] = f"{Path(sys.executable).parent}:{found['PATH']}"  # has the commands penstock and buf
        found.pop("PYTHONPATH", None)
        found |= {"CARGO_PROFILE_DEV_DEBUG": "false", "CARGO_INCREMENTAL": "0"}  # it compiles sooner
        prepare = commands("Prepare").splitlines()
        typed = [line for line in prepare if not line.startswith(("penstock dev up", "export PENSTOCK_BOOTSTRAP"))]
        assert len(typed) == len(prepare) - 2
        found["PENSTOCK_TOKEN"] = run("\n".join([*typed, 'echo "$PENSTOCK_TOKEN"']), ROOT, found).split()[-1]
        yield found


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The repository's files that the page needs."""
    copy = tmp_path_factory.mktemp("repository")
    made = shutil.ignore_patterns("stubs", "target", "node_modules", ".venv", "penstock", "google", "*.lock")
    shutil.copytree(ROOT / "examples" / "clients", copy / "examples" / "clients", ignore=made)
    shutil.copytree(ROOT / "proto", copy / "proto")
    return copy


@pytest.mark.timeout(TIMEOUT_S + 60)
@pytest.mark.parametrize("language", TOOLS)
def test_a_program_publishes_and_reads_in_a_group(language: str, environment: dict[str, str], folder: Path) -> None:
    if shutil.which(TOOLS[language]) is None:
        pytest.skip(f"there is no {TOOLS[language]} command")
    if language == "Go" and shutil.which("buf", path=environment["PATH"]) is None:
        pytest.skip("there is no buf command")
    assert "ada 12 pears" in run(commands(language), folder, environment).splitlines()
    if language in {"Python", "Go"}:  # with the stubs that were just made
        check_worker(language, environment, folder)


def check_worker(language: str, environment: dict[str, str], folder: Path) -> None:
    def counts() -> tuple[int, int]:
        with blocking.Admin(environment["PENSTOCK_BOOTSTRAP"], credentials=credentials_from(environment)) as admin:
            queues = [queue.counts for queue in admin.list_queues()]
        return sum(one.done for one in queues), sum(one.leased for one in queues)

    before, _ = counts()
    packed = run(commands(f"A worker in {language}"), folder, environment).splitlines()
    assert packed.count("packed 3 figs") == 1
    assert counts() == (before + sum(line.startswith("packed ") for line in packed), 0)


def test_the_commands_for_a_shell(environment: dict[str, str], folder: Path) -> None:
    if shutil.which("buf", path=environment["PATH"]) is None:
        pytest.skip("there is no buf command")
    assert '"valueText": "3 figs"' in run(commands("From a shell"), folder, environment)
