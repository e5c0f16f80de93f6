"""A node that compacts its store: when it may go, and what becomes of it."""

import asyncio
import contextlib
import logging
import re
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from penstock.client import Admin, BrokerDescription, PenstockError, Producer, UnavailableError
from penstock.node.cluster.downtime_checks import objections, single_replica_partitions
from penstock.node.cluster.node_admin import check_downtime
from penstock.node.parts import store_compaction
from penstock.node.parts.platform import HostPlatform, store_options
from penstock.node.parts.probe_responder import ProbeResponder
from penstock.node.parts.store_compaction import StoreCompactionHandler, compact_now
from penstock.node.settings.config import load
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import Address, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.storage import Store, copying
from penstock.storage.directory import COPY, DATA_FILE
from tests.commands import penstockd
from tests.node.parts.compacting_node import HANGS
from tests.node.test_main import Node
from tests.storage.support import new_store
from tests.storage.test_copying import grown
from tests.storage.test_disk_space import MIB, du

pytestmark = pytest.mark.long

WAIT_S = 200
SERVES = '"serving, node_epoch'


def node_info(node_id: int, **changes: Any) -> NodeInfo:
    address = Address("127.0.0.1", 9000 + node_id)
    known = NodeInfo(node_id, node_id, b"s", b"t", address, address, voter=True, may_vote=True)
    return NodeInfo(**{**{name: getattr(known, name) for name in NodeInfo.__dataclass_fields__}, **changes})


def image(
    *partitions: tuple[tuple[int, ...], tuple[int, ...]], minimum: int = 2, nodes: tuple[NodeInfo, ...] = ()
) -> MetadataImage:
    """Nodes 1 to 3, and a topic with partitions of these replicas and in-sync replicas."""
    infos = tuple(
        PartitionInfo(index, replicas, isr, (), isr[0], 1, 1, 1) for index, (replicas, isr) in enumerate(partitions)
    )
    topic = TopicInfo(b"t" * 16, "orders", TopicConfig(min_insync_replicas=minimum), infos)
    known = {node_id: node_info(node_id) for node_id in (1, 2, 3)} | {node.node_id: node for node in nodes}
    return MetadataImage(nodes=known, topics={topic.topic_id: topic}, topic_ids={"orders": topic.topic_id})


ALL = (1, 2, 3)


def test_a_node_may_go_where_enough_stay_in_sync() -> None:
    assert objections(image((ALL, ALL), ((2, 3), (2, 3)), ((1, 3), (3,)), minimum=2), 1) == []


@pytest.mark.parametrize(
    ("isr", "minimum", "said"),
    [
        ((1, 2), 2, "partition 0 of 'orders' would be in sync only on [2], but needs 2 in-sync replicas"),
        ((1,), 2, "partition 0 of 'orders' is in sync only on this node"),
        ((1,), 1, "partition 0 of 'orders' is in sync only on this node"),
        ((1, 2), 3, "partition 0 of 'orders' would be in sync only on [2], and waits for [3]"),
    ],
)
def test_a_node_stays_where_too_few_would_be_in_sync(isr: tuple[int, ...], minimum: int, said: str) -> None:
    assert objections(image((ALL, isr), minimum=minimum), 1) == [said]
    if 3 not in isr:
        assert objections(image((ALL, isr), minimum=minimum), 3) == []


def test_who_is_about_to_leave_does_not_count() -> None:
    (said,) = objections(image((ALL, ALL), nodes=(node_info(2, draining=True), node_info(1, voter=False))), 1)
    assert "in sync only on [3]" in said


def test_many_partitions_are_counted() -> None:
    found = objections(image(*[(ALL, (1, 2))] * 8), 1)
    assert len(found) == 6
    assert found[-1] == "and 3 more partitions"


def test_a_single_replica_may_go_and_is_named() -> None:
    alone = image(((1,), (1,)), (ALL, ALL), minimum=1)
    assert objections(alone, 1) == []
    assert single_replica_partitions(alone, 1) == ["partition 0 of 'orders'"]
    assert single_replica_partitions(alone, 2) == []


def test_a_voter_stays_where_no_majority_would() -> None:
    down, more = node_info(2, fenced=True), (node_info(4), node_info(5))
    assert objections(image(nodes=(down,)), 1) == [
        "voters [2] are unavailable, and without this node there would be no majority"
    ]
    assert objections(image(nodes=(node_info(2, may_vote=False),)), 1) != []
    assert objections(image(nodes=(down, node_info(1, voter=False))), 1) == []
    assert objections(image(nodes=(down, *more)), 1) == []
    assert objections(image(nodes=(down, node_info(3, fenced=True), *more)), 1) != []


def test_one_or_two_voters_may_go() -> None:
    """They never are a majority without each of them; a restart costs the same."""
    assert objections(image(nodes=(node_info(3, voter=False),)), 1) == []
    assert objections(image(nodes=(node_info(2, voter=False), node_info(3, voter=False))), 1) == []


# ---- the check before a restart


@pytest.mark.parametrize(
    ("observers", "said"),
    [
        ((), []),
        ((3,), ["there are two voters, [1, 2], and each is needed: the whole cluster stops while it is offline"]),
        ((2, 3), ["this node is the only voter: the whole cluster stops while it is offline"]),
    ],
)
def test_who_asks_before_a_restart_hears_that_the_cluster_would_stop(
    observers: tuple[int, ...], said: list[str]
) -> None:
    known = image((ALL, ALL), nodes=tuple(node_info(node_id, voter=False) for node_id in observers))
    assert list(check_downtime(known, 1, controller=2).objections) == said


def test_without_a_controller_nothing_can_be_said_of_a_restart() -> None:
    (said,) = check_downtime(image((ALL, ALL)), 1, controller=None).objections
    assert "nothing is known about the other nodes" in said


# ---- a request


class Requests:
    """A StoreCompaction, and what it was asked to begin."""

    def __init__(self, path: Path, known: MetadataImage, check: Callable[[], None] = lambda: None) -> None:
        self.begun = 0
        self.reserved: list[str] = []
        self.store = new_store(path)
        self.compaction = StoreCompactionHandler(
            1, self.store, lambda: known, check, self._begin, lambda: self.reserved
        )

    def _begin(self) -> None:
        self.begun += 1


@pytest.fixture
def requests(tmp_path: Path) -> Any:
    made: list[Requests] = []

    def make(*arguments: Any) -> Requests:
        made.append(Requests(tmp_path / f"store-{len(made)}", *arguments))
        return made[-1]

    yield make
    for one in made:
        one.store.close()


def test_only_asked_nothing_begins(requests: Any) -> None:
    asked = requests(image((ALL, ALL)))
    found = asked.compaction.request(validate_only=True)
    assert (found.used_bytes > 0, found.disk_bytes > 0, asked.begun) == (True, True, 0)
    assert asked.compaction.request(validate_only=False).used_bytes == found.used_bytes
    assert asked.begun == 1


def test_a_refusal_has_the_statistics(requests: Any) -> None:
    asked = requests(image((ALL, (1, 2))))
    with pytest.raises(PenstockError) as refused:
        asked.compaction.request(validate_only=False)
    assert refused.value.reason is Reason.NOT_ENOUGH_REPLICAS
    assert int(refused.value.metadata["disk_bytes"]) > 0
    assert asked.begun == 0


def test_the_reservation_of_another_node_is_respected(requests: Any) -> None:
    asked = requests(image((ALL, ALL)))
    asked.reserved = ["node 2 was told"]
    with pytest.raises(PenstockError, match="node 1 cannot go offline now: node 2 was told"):
        asked.compaction.request(validate_only=False)
    assert asked.begun == 0


def test_without_room_it_is_refused(requests: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = requests(image((ALL, ALL)))
    monkeypatch.setattr(asked.store.environment, "free_bytes", lambda: 1_000)
    with pytest.raises(PenstockError, match="its file system has 1000") as refused:
        asked.compaction.request(validate_only=False)
    assert (refused.value.reason, asked.begun) == (Reason.STORE_FULL, 0)


def test_a_node_that_does_not_serve_or_is_about_to_end_refuses(requests: Any) -> None:
    def ends() -> None:
        raise PenstockError(Reason.NOT_SERVING, "about to stop")

    asked = requests(image((ALL, ALL)), ends)
    with pytest.raises(PenstockError, match="about to stop"):
        asked.compaction.request(validate_only=False)
    assert asked.begun == 0


# ---- the process


@pytest.fixture
async def running(tmp_path: Path) -> AsyncIterator[Callable[..., Any]]:
    """Start a node whose copy meets something; its process and the lines it writes."""
    started: list[asyncio.subprocess.Process] = []

    async def start(what: str) -> tuple[Node, asyncio.subprocess.Process]:
        node = Node(tmp_path)
        if not node.data.exists():
            node.format("--new-cluster")
        program = ["tests.node.parts.compacting_node", what] if what else ["penstock.node.main"]
        command = [sys.executable, *([] if what else ["-P"]), "-m", *program, "start", "--config", str(node.config)]
        process = await asyncio.create_subprocess_exec(*command, stderr=subprocess.PIPE, cwd=ROOT)
        started.append(process)
        await said(process, SERVES)
        return node, process

    yield start
    for process in started:
        if process.returncode is None:
            process.kill()
            await process.communicate()


ROOT = Path(__file__).parents[3]


async def said(process: asyncio.subprocess.Process, text: str) -> str:
    """Read what it writes up to a line with this text; all of it."""
    assert process.stderr is not None
    lines = ""
    async with asyncio.timeout(WAIT_S):
        while text not in (line := (await process.stderr.readline()).decode()):
            assert line, f"the process ended: {lines}"
            lines += line
    return lines + line


async def ask(node: Node) -> BrokerDescription:
    """Let it compact its store; the registration from before."""
    async with Admin(node.plan.nodes[0].client) as admin:
        (broker,) = await admin.list_brokers()
        await admin.compact_store(1)
    return broker


async def test_it_runs_on_in_the_same_process_and_registers_anew(running: Any) -> None:
    node, process = await running("")
    for _ in range(3):
        async with Admin(node.plan.nodes[0].client) as admin, Producer(node.plan.nodes[0].client) as producer:
            with contextlib.suppress(PenstockError):
                await admin.create_topic("single", replication_factor=1)
            await (await producer.send("single", b"v"))
        former = await ask(node)
        lines = await said(process, SERVES)
        assert "1 partitions are unavailable until the store is compacted: partition 0 of 'single'" in lines
        assert "compacted the store from" in lines
        async with Admin(node.plan.nodes[0].client) as admin:
            (broker,) = await admin.list_brokers()
            assert broker.node_epoch > former.node_epoch
    process.terminate()
    await process.communicate()
    assert process.returncode == 0


async def test_it_runs_on_with_the_old_store_where_the_copy_failed(running: Any) -> None:
    node, process = await running("fail")
    before = (node.data / "store" / DATA_FILE).stat().st_ino
    await ask(node)
    lines = await said(process, SERVES)
    assert "compacting the store failed; the store is unchanged: a test says so" in lines
    assert (node.data / "store" / DATA_FILE).stat().st_ino == before
    assert not (node.data / "store" / COPY).exists()


async def test_damage_ends_it(running: Any) -> None:
    node, process = await running("damage")
    await ask(node)
    lines = await said(process, "the node must end")
    assert "replace-store" in lines
    await process.communicate()
    assert process.returncode == 70


async def test_sigterm_during_the_copy_ends_it_and_the_next_start_has_the_store(running: Any) -> None:
    node, process = await running("hang")
    await ask(node)
    await said(process, HANGS)
    assert (node.data / "store" / COPY).exists()
    process.terminate()
    await process.communicate()
    assert process.returncode == 0
    again, process = await running("")
    assert not (node.data / "store" / COPY).exists()
    assert (await ask(again)).node_id == 1


async def test_one_request_at_a_time(running: Any) -> None:
    node, process = await running("hang")
    await ask(node)
    await said(process, HANGS)  # before, the call may be lost with the connection
    async with Admin(node.plan.nodes[0].client, timeout_ms=500) as admin:
        with pytest.raises(UnavailableError):
            await admin.compact_store(1)


async def test_the_log_says_that_it_begins_goes_on_and_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    node, told = Node(tmp_path), threading.Event()
    grown(node.data / "store", 10 * MIB)
    check = copying.check_state

    def check_when_told(store: Store) -> None:
        assert told.wait(WAIT_S)
        check(store)

    monkeypatch.setattr(copying, "check_state", check_when_told)
    monkeypatch.setattr(store_compaction, "REPORT_S", 0.01)
    caplog.set_level(logging.INFO)
    config, platform = load(node.config), HostPlatform()
    monkeypatch.setattr(platform, "catch_signals", lambda _: None)
    compacting = asyncio.create_task(compact_now(config, platform, ProbeResponder(config)))
    async with asyncio.timeout(WAIT_S):
        while not re.search(r"the copy has [1-9]\d* bytes", caplog.text):  # noqa: ASYNC110  nothing tells when
            await asyncio.sleep(0.01)
        told.set()
        await compacting
    steps = ("compacting the store", "bytes in use", "the copy is written", "compacted the store from")
    places = [caplog.text.index(step) for step in steps]
    assert places == sorted(places)


# ---- offline


def test_the_store_of_a_stopped_node(tmp_path: Path) -> None:
    node = Node(tmp_path)
    Store.open(
        grown(node.data / "store", 10 * MIB), store_options(load(node.config))
    ).close()  # with the node's ballast
    before = du(node.data / "store")
    done = penstockd("compact-store", "--config", str(node.config))
    assert done.code == 0, done.err
    after = du(node.data / "store")
    assert after < before - 9 * MIB
    told = re.search(r"from (\d+) to (\d+) bytes on disk", done.out)
    assert told is not None
    assert int(told[1]) < before
    assert int(told[1]) - int(told[2]) == pytest.approx(before - after, abs=MIB)


def test_offline_refusals_are_clear(tmp_path: Path) -> None:
    node = Node(tmp_path)
    missing = penstockd("compact-store", "--config", str(node.config))
    assert (missing.code, "holds no store" in missing.err) == (1, True)
    with contextlib.closing(new_store(node.data / "store")):
        locked = penstockd("compact-store", "--config", str(node.config))
    assert (locked.code, "in use by another process" in locked.err) == (1, True)
    node.config.write_text("node_id = ]")
    assert penstockd("compact-store", "--config", str(node.config)).code == 2
