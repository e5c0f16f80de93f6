"""The commands that the manual shows in blocks, typed as they stand there, in a cluster of four nodes with users."""

import contextlib
import io
import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.cli import run
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.commands import run_command
from tests.docs.repository import ROOT
from tests.docs.test_guides import SHELL_PAGES
from tests.nodes import formatted, running

# A command may need what an earlier one has made.
pytestmark = [pytest.mark.long, pytest.mark.random_order(disabled=True)]

LEFT_OUT = {
    "penstock topic create orders": "it was typed before all others",
    "penstock topic create mails --": "it was typed before all others",
    "penstock dev ": "it starts and stops clusters of its own: tests/cli/tools/test_dev.py",
    "penstock get accounts ": "it needs the records of its page's program: tests/docs/test_by_key.py",
    "penstock get totals ": "it needs the records of its page's program: tests/docs/test_stream_processor.py",
    "penstock topic trim mails ": "it needs a full disk, and the offset that `topic describe` names then",
    "penstock topic trim mailing.": "it asks first: tests/cluster/queues/test_dead_letters.py",
    "penstock queue job ": "it needs these jobs and this worker: tests/cluster/queues/test_queue_commands.py",
    "penstock backup restore": "it needs an empty cluster: tests/backup/cluster/test_backup.py",
    "penstock backup create s3://backups/main --every": "it goes on until it is interrupted",
    "penstock backup unregister": "it needs a service that has reported: test_backup_services.py",
    "penstock bench produce --duration 10": "it loads the machine for seconds",
    "penstock bench e2e --rate 1000": "it loads the machine for seconds",
    "penstock mirror ": "it needs a source: test_mirror_commands.py, tests/mirror/cli/test_options.py",
    "penstock cluster restart-check --machine": "it needs named machines: tests/cluster/replication/test_machines.py",
    "penstock broker drain --machine": "it needs named machines, and a spare one",
    "penstock broker undrain --machine": "it needs named machines: tests/cluster/replication/test_machines.py",
    "penstock topic reassignments --watch": "it goes on until it is interrupted",
    "penstock queue leases mailing --watch": "it goes on until it is interrupted",
    "penstock consume orders --from-beginning --decode": "it goes on until it is interrupted",
}
MOVING = (
    "penstock broker compact-store",
    "penstock topic reassign ",
    "penstock cluster balance",
    "penstock cluster add-voter",
    "penstock cluster remove-voter",
)
"""These follow each other in a cluster of their own."""
FOLLOWED = {ROOT / "docs" / "tutorial.md", ROOT / "docs/operations/start.md"}
"""Their commands build on each other: tests/docs/test_tutorial.py and test_production.py follow them."""
CODES = {"penstock schema check order.avsc --subject orders-value": {0, 1}, "penstock cluster restart-check": {0, 10}}
"""What may be answered to a question, where that is not only 0."""
FILES = {
    "orders.csv": "customer,amount\n" + "".join(f"{number},3\n" for number in range(30)),
    "orders.json": json.dumps([{"customer": {"id": "anna"}, "created": "2026-01-31T00:00:00Z"}]),
    "order.avsc": json.dumps({"type": "record", "name": "Order", "fields": [{"name": "amount", "type": "int"}]}),
}
PREPARED = (
    "user create bob",
    "topic create orders --partitions 3",
    "produce orders orders.csv --input csv --key customer",
    "consume orders --group billing --from-beginning --exit-at-end",
    "schema register order.avsc --subject orders-value",
    "user create billing",
    "topic create mails --partitions 3",
    "produce mails orders.csv --input csv --key customer",
    "topic create customers --config cleanup_policy=compact",
    "produce customers orders.csv --input csv --key customer",
    "consume customers --group search --from-beginning --exit-at-end",
    "topic create mailing.__dead__.mails",
    "topic create celery.tasks.celery",
    "topic create celery.dead.celery",
    "queue create celery.celery --topic celery.tasks.celery --dead-letter-topic celery.dead.celery",
)


def documented() -> list[str]:
    """Return the commands in the order of the pages; one that stands on several pages once."""
    found: dict[str, None] = {}
    for page in [ROOT / "README.md", *sorted(set((ROOT / "docs").rglob("*.md")) - FOLLOWED)]:
        for language, block in re.findall(r"^```(\w*)\n(.*?)^```", page.read_text(), re.MULTILINE | re.DOTALL):
            if language == "shell" and page in {ROOT / "docs" / name for name in SHELL_PAGES}:
                continue
            lines = re.findall(r"^(?:\$ )?(penstock .*?)(?: +#.*)?$", block, re.MULTILINE)
            found |= dict.fromkeys(line.partition(" &&")[0].partition(" | ")[0] for line in lines)
    return [line for line in found if not line.startswith(tuple(LEFT_OUT))]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    security = {"access_control": "on", "administrators": ["admin"]}
    made = formatted(tmp_path_factory.mktemp("manual"), make_plan(free_ports(8), secure=True, security=security))
    with running(made):
        yield made


@pytest.fixture(scope="module")
def folder(cluster: DevCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Where the commands are typed. It has the files that they name."""
    path = tmp_path_factory.mktemp("typed")
    for name, text in FILES.items():
        (path / name).write_text(text)
    with pytest.MonkeyPatch.context() as patched, contextlib.chdir(path):
        for name, value in {**cluster.client_environment, "PENSTOCK_BOOTSTRAP": cluster.bootstrap}.items():
            patched.setenv(name, value)
        for line in PREPARED:
            assert run(shlex.split(line)) == 0, line
        yield path


@pytest.mark.parametrize("line", [line for line in documented() if not line.startswith(MOVING)])
def test_a_command_of_the_manual_works(
    line: str, folder: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"s3cret\n")))
    check(line, folder, capsys)


@pytest.mark.own_cluster
def test_the_commands_of_the_manual_that_stop_or_move_something_work(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    lines = [line for line in documented() if line.startswith(MOVING)]
    assert len(lines) >= len(MOVING)
    for line in lines:
        check(line, folder, capsys)


def check(line: str, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    typed, _, file = re.sub(r" /(backups|tmp)\b", rf" {folder}/\1", line).partition(" > ")
    if "encode" not in typed:  # on the pages that send plain records, that topic has no schema
        typed = typed.replace("penstock produce orders ", "penstock produce mails ")
    code, out, err = run_command(capsys, *shlex.split(typed)[1:], code=None)
    if file:
        (folder / file).write_text(out)
    allowed = next((codes for start, codes in CODES.items() if line.startswith(start)), {0})
    assert code in allowed, f"{line}\n{out}{err}"
