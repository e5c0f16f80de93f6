"""Real nodes: a second process with a node's id, and disks that go back in time."""

import asyncio
import contextlib
import os
import shutil
import signal
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from penstock.client import Admin, Consumer, HealthProblem, Job, Producer, blocking
from penstock.client.errors import LogDivergedError, UnavailableError
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.health_advice import advice_for
from penstock.raft.journal import RaftJournal
from penstock.storage import Store
from tests.cluster.conftest import CALM
from tests.cluster.network.test_wrong_broker import WAIT_MS, values
from tests.cluster.reading import POLL_S, create_topic, healthy
from tests.nodes import formatted, running
from tests.waiting import until

pytestmark = pytest.mark.long
ZEROS = bytes(1 << 20)


@pytest.fixture(scope="module")
def nodes(start_cluster: Callable[..., DevCluster]) -> DevCluster:
    """Three voters and an observer. No busy machine causes an election."""
    return start_cluster(nodes=4, election_timeout_min_ms=3_000, election_timeout_max_ms=4_000, **CALM)


def copy_sparsely(source: str, target: str) -> None:
    """Most of a node's files is reserved space."""
    with Path(source).open("rb") as read, Path(target).open("wb") as written:
        while chunk := read.read(len(ZEROS)):
            if chunk == ZEROS:
                written.seek(len(chunk), os.SEEK_CUR)
            else:
                written.write(chunk)
        written.truncate()


def copy_disk(cluster: DevCluster, node_id: int, place: Path) -> None:
    cluster.signal(node_id, signal.SIGSTOP)
    try:
        shutil.copytree(cluster.data_dir(node_id), place, copy_function=copy_sparsely)
    finally:
        cluster.signal(node_id, signal.SIGCONT)


async def reported(admin: Admin, reason: str, node_id: int, text: str = "") -> HealthProblem:
    async with asyncio.timeout(60):
        while True:
            report = await admin.health()
            for one in (*report.problems, *report.warnings):
                if (one.reason, one.metadata.get("node_id")) == (reason, str(node_id)) and text in one.message:
                    return one
            await asyncio.sleep(POLL_S)


async def node_in(role: str, admin: Admin) -> int:
    controller = (await admin.describe_cluster()).controller
    assert controller is not None
    return {"controller": controller, "voter": controller % 3 + 1, "observer": 4}[role]


@pytest.mark.parametrize(("role", "is_clone"), [("controller", True), ("voter", False), ("observer", True)])
@pytest.mark.own_cluster
async def test_a_twin_ends_and_is_reported(nodes: DevCluster, tmp_path: Path, role: str, is_clone: bool) -> None:
    async with Admin(nodes.bootstrap) as admin:
        node_id = await node_in(role, admin)
        first, (client, peer) = nodes.plan.nodes[node_id - 1], free_ports(2)
        second = replace(first, client_port=client, peer_port=peer)
        planned = tuple(second if node is first else node for node in nodes.plan.nodes)
        other = DevCluster.create(tmp_path / "other", replace(nodes.plan, nodes=planned))
        other.node_dir(node_id).mkdir(exist_ok=True)
        (other.node_dir(node_id) / "formatted").touch()
        if is_clone:
            copy_disk(nodes, node_id, other.data_dir(node_id))
        else:
            Store.format(other.data_dir(node_id) / "store", cluster_id=nodes.plan.cluster_id, node_id=node_id)
            RaftJournal.format(other.data_dir(node_id) / "raft", nodes.plan.cluster_id, node_id, founding=False)
        other.start([node_id])
        try:
            await until(lambda: not other.is_running(node_id))
        finally:
            other.kill(node_id)
        text = f"node {node_id} runs at {first.peer}, and a second process with its id was refused at {second.peer}"
        log = other.log_path(node_id).read_text()
        assert f"{text}, which is this one" in log
        assert "registered with" not in log
        await reported(admin, "NODE_ID_REUSED", node_id, text)
        assert nodes.is_running(node_id)
        await healthy(nodes)


@pytest.mark.own_cluster
async def test_a_voter_on_an_old_disk_ends_and_comes_back_with_a_new_one(nodes: DevCluster, tmp_path: Path) -> None:
    async with Admin(nodes.bootstrap) as admin:
        node_id = await node_in("voter", admin)
        copy_disk(nodes, node_id, tmp_path / "snapshot")
        await create_topic(admin, "later", 1)
        async with Admin(nodes.plan.nodes[node_id - 1].client) as own:
            await create_topic(own, "latest", 1)  # its answer follows the acknowledgement of the former topic
        nodes.kill(node_id)
        shutil.rmtree(nodes.data_dir(node_id))
        shutil.move(tmp_path / "snapshot", nodes.data_dir(node_id))
        command = f"--node-id {node_id} --cluster-id {nodes.plan.cluster_id}`"
        for why in ("which it has acknowledged", "an earlier start has found that"):
            nodes.start([node_id])
            await until(lambda: not nodes.is_running(node_id))
            assert why in nodes.log_path(node_id).read_text()
        assert f"format --join --data-dir {nodes.data_dir(node_id)} {command}" in nodes.log_path(node_id).read_text()
        advice = advice_for(await reported(admin, "VOTER_OUTDATED", node_id))
        assert advice is not None
        assert command in advice.remedy
        nodes.replace_disk(node_id)
        nodes.start([node_id])
        await healthy(nodes)


async def test_running_clients_notice_that_their_cluster_went_back_in_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("penstock.client.network.metadata.REFRESH_INTERVAL_MS", 500)
    limits = CALM | {f"{name}_topic_partitions": 1 for name in ("offsets", "transactions")}
    cluster = formatted(tmp_path / "cluster", make_plan(free_ports(2), limits=limits))
    bootstrap, done = cluster.bootstrap, []

    async def work(job: Job) -> None:
        done.append(job.value)

    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(running(cluster))
        opened = stack.enter_async_context
        admin = await opened(Admin(bootstrap, timeout_ms=WAIT_MS))
        await admin.create_topic("t", 1, 1)
        copy_disk(cluster, 1, tmp_path / "snapshot")
        for number in range(40):  # more changes than the clients make afterwards
            await admin.create_topic(f"later-{number}", 1, 1)
        producer = await opened(Producer(bootstrap, delivery_timeout_ms=WAIT_MS))
        threaded = stack.enter_context(blocking.Producer(bootstrap, delivery_timeout_ms=WAIT_MS))
        biller = await opened(Producer(bootstrap, transactional_id="biller", delivery_timeout_ms=WAIT_MS))
        alone = await opened(Consumer(bootstrap, topics=["t"], start="earliest"))
        member = await opened(Consumer(bootstrap, group="g", topics=["t"], start="earliest", auto_commit=False))
        worker = await opened(Consumer(bootstrap, queue="q", topics=["t"]))
        working = asyncio.create_task(worker.process(work))
        await producer.send_and_wait("t", b"lost")
        await asyncio.to_thread(threaded.send_and_wait, "t", b"lost")
        assert await values(alone, 2) == await values(member, 2) == [b"lost", b"lost"]
        await until(lambda: len(done) == 2)
        cluster.kill(1)
        shutil.rmtree(cluster.data_dir(1))
        shutil.move(tmp_path / "snapshot", cluster.data_dir(1))
        cluster.start()
        assert [topic.name for topic in await admin.list_topics()] == ["t"]
        # Each of the seven clients logs one error. The member repeats its words in a warning.
        await until(
            lambda: [line for line in caplog.records if line.levelname == "ERROR"],
            lambda errors: sum("has lost later records" in line.getMessage() for line in errors) >= 7,
        )
        await producer.send_and_wait("t", b"new")
        await asyncio.to_thread(threaded.send_and_wait, "t", b"new")
        async with asyncio.timeout(WAIT_MS / 1000):
            assert await values(member, 2) == [b"new", b"new"]
            with pytest.raises(LogDivergedError):
                await values(alone, 1)
            with pytest.raises(UnavailableError, match=r"went back in time.*open this client again"):
                async with biller.transaction() as transaction:
                    await transaction.send("t", b"never")
        await until(lambda: done[2:] == [b"new", b"new"] or working.done())
        worker.stop()
        await working
        assert done[2:] == [b"new", b"new"]
