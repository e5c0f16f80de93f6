"""`penstockd replace-store`: the store is new, the former one is kept, and the consensus journal is untouched."""

import shutil
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from penstock.node.main import app
from penstock.raft.journal import RaftJournal
from penstock.storage import Store
from penstock.storage.directory import DATA_FILE, UNFINISHED
from tests.node.test_main import Node

pytestmark = pytest.mark.long


@pytest.fixture
def node(tmp_path: Path) -> Node:
    node = Node(tmp_path)
    Store.format(node.data / "store", cluster_id="c", node_id=1)
    RaftJournal.format(node.data / "raft", "c", 1, founding=True)
    journal = RaftJournal.open(node.data / "raft")
    journal.setCurrentTerm(7, 2)
    journal.close()
    return node


def replace_store(node: Node) -> Result:
    return CliRunner().invoke(app, ["replace-store", "--config", str(node.config)])


def store_id(path: Path) -> bytes:
    store = Store.open(path, cluster_id="c", node_id=1)
    store.close()
    return store.identity.store_id


def test_the_store_is_new_and_the_vote_stays(node: Node) -> None:
    before = store_id(node.data / "store")
    done = replace_store(node)
    assert done.exit_code == 0
    assert str(node.data.resolve() / "store.replaced-1") in done.stdout
    assert store_id(node.data / "store.replaced-1") == before != store_id(node.data / "store")
    journal = RaftJournal.open(node.data / "raft")
    assert (journal.getCurrentTerm(), journal.getVotedForNodeId(), journal.may_vote) == (7, 2, True)
    journal.close()


def test_a_repetition_overwrites_no_former_store(node: Node) -> None:
    (node.data / "store" / DATA_FILE).write_bytes(b"unreadable")
    assert [replace_store(node).exit_code for _ in range(2)] == [0, 0]
    assert (node.data / "store.replaced-1" / DATA_FILE).read_bytes() == b"unreadable"
    assert store_id(node.data / "store") != store_id(node.data / "store.replaced-2")


@pytest.mark.parametrize("left", ["nothing", "a folder", "half a store"])
def test_it_goes_on_from_what_a_crash_leaves(node: Node, left: str) -> None:
    shutil.rmtree(node.data / "store")
    if left != "nothing":
        (node.data / "store").mkdir()
    if left == "half a store":
        (node.data / "store" / UNFINISHED).write_bytes(b"half")
    assert len(store_id_after(node)) == 16


def store_id_after(node: Node) -> bytes:
    done = replace_store(node)
    found = store_id(node.data / "store")
    assert found.hex() in done.stdout
    return found


def test_a_store_on_another_disk_stays_there(node: Node, tmp_path: Path) -> None:
    (node.data / "store").rename(tmp_path / "disk")
    (node.data / "store").symlink_to(tmp_path / "disk")
    assert store_id_after(node) == store_id(tmp_path / "disk") != store_id(tmp_path / "disk.replaced-1")


@pytest.mark.parametrize("held", ["store", "raft"])
def test_it_refuses_a_node_that_runs(node: Node, held: str) -> None:
    holder = Store.open(node.data / held) if held == "store" else RaftJournal.open(node.data / held)
    done = replace_store(node)
    holder.close()
    assert (done.exit_code, "in use by another process" in done.stderr) == (1, True)
    assert sorted(path.name for path in node.data.iterdir()) == ["raft", "store"]


def test_without_a_consensus_journal_it_changes_nothing(node: Node) -> None:
    shutil.rmtree(node.data / "raft")
    done = replace_store(node)
    assert (done.exit_code, "use --join" in done.stderr) == (1, True)
    assert [path.name for path in node.data.iterdir()] == ["store"]
