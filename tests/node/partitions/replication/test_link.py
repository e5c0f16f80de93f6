"""The follower's side of a stream."""

import random
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from penstock.internal.v1 import replication_pb2 as pb
from penstock.node.partitions.replication import fetcher
from penstock.node.partitions.replication.events import FollowerPosition, ReplicaSessionKey
from penstock.node.partitions.replication.fetcher import ReplicaFetcher
from penstock.node.process.clock import loop_s
from penstock.node.services.rpc.server import KEEPALIVE_TIME_MS
from penstock.raft.callee import wrong_callee
from penstock.storage import PartitionKey
from tests import waiting
from tests.lost_status import refusing_during_a_write
from tests.simulation.kernel.contract_worlds import SimWorld, until


def test_a_leader_that_does_not_welcome_the_stream_does_not_keep_it() -> None:
    """The simulated channel reports a stream that is still open when it closes: some versions of gRPC leave it so."""
    ended: list[Any] = []

    async def replicate(_: Any, context: Any) -> None:
        request = await context.read()
        await context.write(pb.ReplicateResponse())
        try:
            await context.read()
        finally:
            ended.append(request)

    async def scenario(world: SimWorld) -> None:
        codec = (pb.ReplicateRequest.FromString, pb.ReplicateResponse.SerializeToString)
        method = grpc.stream_stream_rpc_method_handler(replicate, *codec)
        await world.start(
            grpc.method_handlers_generic_handler("penstock.internal.v1.ReplicationService", {"Replicate": method})
        )
        dependencies: Any = SimpleNamespace(
            node_id=2, cluster_id="c", node_epoch=5, credit_bytes=100, dial=lambda _: world.channel()
        )
        link = ReplicaFetcher(dependencies, 1, random.Random(1), iter(range(1, 100)).__next__)
        link.add_replica(SimpleNamespace(key=("topic", 0), disconnect=lambda: None))  # type: ignore[arg-type]
        await until(lambda: len(ended) >= 2)
        await link.close()

    SimWorld().run(scenario)


def test_the_log_tells_once_that_a_stream_is_missing_and_when_it_is_open_again(caplog) -> None:
    calls: list[Any] = []

    async def replicate(_: Any, context: Any) -> None:
        calls.append(await context.read())
        if len(calls) <= 4:
            await context.abort(grpc.StatusCode.UNAVAILABLE, f"ipv4:127.0.0.1:{len(calls)}: Socket closed")
        await context.write(pb.ReplicateResponse(welcome=pb.Welcome(node_id=1)))
        calls.append(await context.read())
        await context.read()

    async def scenario(world: SimWorld) -> None:
        codec = (pb.ReplicateRequest.FromString, pb.ReplicateResponse.SerializeToString)
        method = grpc.stream_stream_rpc_method_handler(replicate, *codec)
        await world.start(
            grpc.method_handlers_generic_handler("penstock.internal.v1.ReplicationService", {"Replicate": method})
        )
        dependencies: Any = SimpleNamespace(
            node_id=2, cluster_id="c", node_epoch=5, credit_bytes=100, dial=lambda _: world.channel()
        )
        link, follower = ReplicaFetcher(dependencies, 1, random.Random(1), iter(range(1, 100)).__next__), Follower()
        link.add_replica(follower)  # type: ignore[arg-type]
        await until(lambda: bool(follower.sessions))
        await link.close()

    with caplog.at_level("INFO", fetcher.LOG.name):
        SimWorld().run(scenario)
    missing, back = caplog.messages
    assert missing == "no replication stream from node 1, trying again: the connection was closed"
    assert back.startswith("the replication stream from node 1 is open, after 0.")


async def test_the_log_has_a_refusal_that_has_crossed_the_hello(caplog) -> None:
    caplog.set_level("INFO", fetcher.LOG.name)
    async with refusing_during_a_write(wrong_callee("this is node 3")) as address:
        dependencies: Any = SimpleNamespace(
            node_id=2, cluster_id="c", node_epoch=5, credit_bytes=100, dial=lambda _: grpc.aio.insecure_channel(address)
        )
        link = ReplicaFetcher(dependencies, 1, random.Random(1), iter(range(1, 100)).__next__)
        link.add_replica(Follower())  # type: ignore[arg-type]
        await waiting.until(lambda: "no replication stream" in caplog.text)
        await link.close()
    assert "no replication stream from node 1, trying again: this is node 3" in caplog.messages


KEY = PartitionKey(bytes(16), 0)


class Follower:
    """Opens a session each time, at once or not."""

    key: Any = KEY

    def __init__(self) -> None:
        self.sessions: list[ReplicaSessionKey] = []

    def connect(self, link: ReplicaFetcher, session: ReplicaSessionKey) -> None:
        self.sessions.append(session)

    def disconnect(self) -> None:
        pass


def connected() -> tuple[ReplicaFetcher, Any]:
    dependencies: Any = SimpleNamespace(credit_bytes=100)
    link, follower = ReplicaFetcher(dependencies, 1, random.Random(1), lambda: 1), Follower()
    link._connected, link._members[KEY] = True, follower  # type: ignore[assignment]
    return link, follower


def at(offset: int) -> FollowerPosition:
    return FollowerPosition(1, offset, 1, 0)


async def test_what_is_said_before_the_opening_is_sent_becomes_part_of_it() -> None:
    """Leaders of version 0.1 look at the fetches of a message before its openings."""
    link, follower = connected()
    link._connect(follower)
    (session,) = follower.sessions
    link.send_open(session, KEY, at(4))
    link.send_fetch(session, at(5))
    request = pb.ReplicateRequest.FromString(link._message())
    assert [open_.position.fetch_offset for open_ in request.opens] == [5]
    assert not request.fetches
    link.send_fetch(session, at(6))
    assert [fetch.position.fetch_offset for fetch in pb.ReplicateRequest.FromString(link._message()).fetches] == [6]


async def test_a_session_that_was_left_before_it_was_opened_is_not_mentioned() -> None:
    link, follower = connected()
    link._connect(follower)
    link.send_open(follower.sessions[0], KEY, at(4))
    link.leave(follower, follower.sessions[0], retry=True, at_once=True)
    link.send_open(follower.sessions[1], KEY, at(3))
    request = pb.ReplicateRequest.FromString(link._message())
    assert ([open_.slot for open_ in request.opens], list(request.closes)) == ([2], [])
    link.leave(follower, follower.sessions[1], retry=True, at_once=True)
    assert list(pb.ReplicateRequest.FromString(link._message()).closes) == [2]


def test_when_a_stream_has_no_slot_left_another_one_begins(monkeypatch: pytest.MonkeyPatch) -> None:
    """A follower with a full store uses one with each try, for hours."""
    monkeypatch.setattr(fetcher, "SLOTS_PER_STREAM", 4)

    async def replicate(_: Any, context: Any) -> None:
        await context.read()
        await context.write(pb.ReplicateResponse(welcome=pb.Welcome(cluster_id="c", node_id=1)))
        await context.read()

    async def scenario(world: SimWorld) -> None:
        codec = (pb.ReplicateRequest.FromString, pb.ReplicateResponse.SerializeToString)
        method = grpc.stream_stream_rpc_method_handler(replicate, *codec)
        await world.start(
            grpc.method_handlers_generic_handler("penstock.internal.v1.ReplicationService", {"Replicate": method})
        )
        dependencies: Any = SimpleNamespace(
            node_id=2, cluster_id="c", node_epoch=5, credit_bytes=100, dial=lambda _: world.channel()
        )
        link, follower = ReplicaFetcher(dependencies, 1, random.Random(1), iter(range(1, 100)).__next__), Follower()
        link.add_replica(follower)  # type: ignore[arg-type]
        for count in range(1, 10):
            await until(lambda: len(follower.sessions) == count)  # noqa: B023  it is awaited here
            link.leave(follower, follower.sessions[-1], retry=True, at_once=True)  # type: ignore[arg-type]
        await link.close()
        places = [(session.stream_number, session.slot) for session in follower.sessions]
        assert places == [(stream, slot) for stream in (1, 2, 3) for slot in (1, 2, 3)]

    SimWorld().run(scenario)


def test_a_leader_has_no_reason_to_ping_while_a_large_message_is_on_its_way() -> None:
    """The ping would wait behind that message, and time out. The follower, which gets bytes, sends none itself."""
    heard_s: list[float] = []

    async def replicate(_: Any, context: Any) -> None:
        await context.read()
        await context.write(pb.ReplicateResponse(welcome=pb.Welcome(cluster_id="c", node_id=1)))
        while True:
            heard_s.append(loop_s())
            await context.read()

    async def scenario(world: SimWorld) -> None:
        codec = (pb.ReplicateRequest.FromString, pb.ReplicateResponse.SerializeToString)
        method = grpc.stream_stream_rpc_method_handler(replicate, *codec)
        await world.start(
            grpc.method_handlers_generic_handler("penstock.internal.v1.ReplicationService", {"Replicate": method})
        )
        dependencies: Any = SimpleNamespace(
            node_id=2, cluster_id="c", node_epoch=5, credit_bytes=100, dial=lambda _: world.channel()
        )
        link = ReplicaFetcher(dependencies, 1, random.Random(1), iter(range(1, 100)).__next__)
        link.add_replica(Follower())  # type: ignore[arg-type]
        await until(lambda: len(heard_s) == 4)
        await link.close()

    SimWorld().run(scenario)
    assert max(later - earlier for earlier, later in pairwise(heard_s)) < 0.75 * KEEPALIVE_TIME_MS / 1000
