"""The stream between two nodes: who may open one, in which order messages arrive, what a new stream does to the old."""

import asyncio
import random
import socket
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import grpc.aio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.internal.v1 import raft_pb2, raft_pb2_grpc
from penstock.node.cluster.peers import consensus_channel
from penstock.node.services.rpc.callee_check import at_both_paths
from penstock.protocol.loop_grpc import dialing
from penstock.raft import messages, transport
from penstock.raft.callee import wrong_callee
from penstock.raft.journal_records import JournalIdentity, RaftLogEntry
from penstock.raft.machine import Event, PeerConnected, PeerDisconnected, ReceivedRaftMessage
from penstock.raft.snapshot import SnapshotChunk
from penstock.raft.transport import RaftInbox, RaftServicer, RaftTransport
from tests.lost_status import refusing_during_a_write
from tests.nghttp2 import LIBRARIES
from tests.nodes import BEHIND_A_DEAD_PROXY
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.scheduler import Scheduler
from tests.waiting import until


@pytest.fixture(autouse=True, params=LIBRARIES)
def _library(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "nghttp2":
        monkeypatch.setattr(transport, "grpcio_channel", consensus_channel)


class End:
    """One node's transport and listener."""

    def __init__(self, node_id: int, cluster_id: str = "c", cluster_uuid: str = "") -> None:
        self.events: list[Event] = []
        self.inbox = RaftInbox(self.events.extend)
        identity = JournalIdentity(cluster_id, node_id, bytes([node_id]) * 16)
        self.transport = RaftTransport(identity, {}, None, self.inbox, random.Random(node_id))
        self.cluster_uuid = cluster_uuid
        self.transport.cluster_uuid = lambda: self.cluster_uuid
        self.journal_ids = frozenset({identity.journal_id})
        self.transport.journal_ids = lambda: self.journal_ids
        self.servicer = RaftServicer()
        self.servicer.transport = self.transport
        self.server = grpc.aio.server()
        raft_pb2_grpc.add_RaftServiceServicer_to_server(self.servicer, at_both_paths(self.server))
        self.port = self.server.add_insecure_port("127.0.0.1:0")

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def numbers(self) -> list[int]:
        return [event.message["next_node_idx"] for event in self.events if isinstance(event, ReceivedRaftMessage)]

    async def stop(self) -> None:
        await self.transport.stop()
        await self.server.stop(None)


@asynccontextmanager
async def ends(*nodes: End) -> AsyncIterator[tuple[End, ...]]:
    for node in nodes:
        await node.server.start()
    try:
        yield nodes
    finally:
        for node in nodes:
            await node.stop()


def numbered(number: int) -> dict[str, Any]:
    return {"type": "next_node_idx", "term": 1, "next_node_idx": number, "success": True, "reset": False}


async def test_messages_arrive_in_order_both_ways() -> None:
    async with ends(End(1), End(2)) as (one, two):
        one.transport.set_voters({2: two.address})
        two.transport.set_voters({1: one.address})
        await until(lambda: PeerConnected(2) in one.events and PeerConnected(1) in two.events)
        one.transport.post([(2, numbered(n)) for n in range(1, 500)])
        two.transport.post([(1, numbered(n)) for n in range(1, 500)])
        await until(lambda: len(two.numbers()) == 499 and len(one.numbers()) == 499)
        assert one.numbers() == two.numbers() == list(range(1, 500))


async def test_streams_use_no_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in BEHIND_A_DEAD_PROXY.items():
        monkeypatch.setenv(name, value)
    async with ends(End(1), End(2)) as (one, two):
        one.transport.set_voters({2: two.address})
        await until(lambda: PeerConnected(2) in one.events)


@pytest.mark.parametrize("_library", LIBRARIES[1:], indirect=True)  # grpcio has a resolver of its own
async def test_a_name_whose_first_addresses_are_silent_is_reached_at_its_last(monkeypatch: pytest.MonkeyPatch) -> None:
    connect, silent = dialing.connect, dialing.ResolvedAddress(socket.AF_INET, ("127.0.0.1", 1))

    async def never_to_the_silent(target: dialing.ResolvedAddress, timeout_s: float) -> socket.socket:
        if target == silent:
            await asyncio.wait_for(asyncio.Event().wait(), timeout_s)
        return await connect(target, timeout_s)

    monkeypatch.setattr(dialing, "_look_up", lambda at: [silent, silent, silent._replace(address=("127.0.0.1", at[1]))])
    monkeypatch.setattr(dialing, "connect", never_to_the_silent)
    async with ends(End(1), End(2)) as (one, two):
        one.transport.set_voters({2: f"localhost:{two.port}"})
        await until(lambda: PeerConnected(2) in one.events)


async def test_a_name_whose_first_address_accepts_and_stays_silent_is_reached_at_its_next(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with ends(End(1), End(2)) as (one, two):
        with socket.create_server(("127.0.0.1", 0)) as silent:
            addresses = [silent.getsockname(), ("127.0.0.1", two.port)]
            resolved = [dialing.ResolvedAddress(socket.AF_INET, address) for address in addresses]
            monkeypatch.setattr(dialing, "_look_up", lambda _: resolved)
            of_grpcio = "ipv4:" + ",".join(f"{host}:{port}" for host, port in addresses)  # it has its own resolver
            is_grpcio = request.node.callspec.params["_library"] == "grpcio"
            one.transport.set_voters({2: of_grpcio if is_grpcio else f"localhost:{two.port}"})
            await until(lambda: PeerConnected(2) in one.events)


async def test_large_messages_arrive_whole_and_in_order_both_ways() -> None:
    large = {"type": "apply_command", "term": 0, "request_id": 1, "command": random.Random(1).randbytes(1 << 20)}
    sent = [numbered(1), large, large, numbered(2)]
    async with ends(End(1), End(9)) as (voter, observer):
        observer.transport.set_voters({1: voter.address})
        await until(lambda: PeerConnected(9) in voter.events and PeerConnected(1) in observer.events)
        voter.transport.post([(9, message) for message in sent])
        observer.transport.post([(1, message) for message in sent])
        await until(lambda: len(voter.events) > len(sent) and len(observer.events) > len(sent))
        assert voter.events[1:5] == [ReceivedRaftMessage(9, message) for message in sent]
        assert observer.events[1:5] == [ReceivedRaftMessage(1, message) for message in sent]


async def test_an_observer_is_reached_over_the_stream_that_it_dialed() -> None:
    async with ends(End(1), End(9)) as (voter, observer):
        observer.transport.set_voters({1: voter.address})
        await until(lambda: PeerConnected(9) in voter.events and PeerConnected(1) in observer.events)
        voter.transport.post([(9, numbered(5))])
        await until(lambda: observer.numbers() == [5])
        await observer.transport.stop()
        await until(lambda: PeerDisconnected(9) in voter.events)


NOBODY = "127.0.0.1:1"


async def test_a_voter_that_nobody_finds_is_reached_over_the_stream_that_it_dialed() -> None:
    async with ends(End(1), End(2)) as (one, moved):
        one.transport.set_voters({2: NOBODY})
        moved.transport.set_voters({1: one.address})
        await until(lambda: PeerConnected(2) in one.events)
        one.transport.post([(2, numbered(n)) for n in range(1, 100)])
        await until(lambda: moved.numbers() == list(range(1, 100)))
        await moved.transport.stop()
        await until(lambda: one.events[-1] == PeerDisconnected(2))


async def test_a_voter_is_found_at_a_newer_address_while_another_node_has_its_old_one() -> None:
    async with ends(End(1), End(2), End(3), End(2, "other")) as (one, moved, other, foreign):
        one.transport.newer_addresses = lambda _: [NOBODY, foreign.address, moved.address]
        one.transport.set_voters({2: other.address})
        await until(lambda: PeerConnected(2) in one.events)
        one.transport.post([(2, numbered(5))])
        await until(lambda: moved.numbers() == [5])
        assert other.events == foreign.events == []


async def test_the_best_address_is_tried_first_whenever_a_stream_has_ended() -> None:
    async with ends(End(1), End(2), End(2)) as (one, former, present):
        one.transport.newer_addresses = lambda _: [NOBODY]
        one.transport.set_voters({2: former.address})
        await until(lambda: PeerConnected(1) in former.events)
        one.transport.newer_addresses = lambda _: [present.address]
        await former.transport._inbound[1].end()
        await until(lambda: PeerConnected(1) in present.events)
        assert former.events == [PeerConnected(1), PeerDisconnected(1)]


async def test_an_address_that_replaces_others_is_the_only_one() -> None:
    async with ends(End(1)) as (one,):
        one.transport.newer_addresses = lambda _: ["newer:1", "old:1"]
        assert one.transport.addresses(2, "old:1") == ["newer:1", "old:1"]
        one.transport._overrides = {2: "proxy:1"}
        assert one.transport.addresses(2, "proxy:1") == ["proxy:1"]


async def test_a_peer_is_gone_when_the_last_stream_with_it_has_ended() -> None:
    gone: list[int] = []
    async with ends(End(1), End(2)) as (one, two):
        one.transport.on_gone = gone.append
        one.transport.set_voters({2: two.address})
        two.transport.set_voters({1: one.address})
        await until(lambda: PeerConnected(2) in one.events and PeerConnected(1) in two.events)
        one.transport.set_voters({})
        await until(lambda: PeerDisconnected(2) in one.events)
        assert (one.transport.is_connected(2), gone) == (True, [])
        await two.transport.stop()
        await until(lambda: gone == [2])
        assert not one.transport.is_connected(2)


async def test_nothing_goes_to_a_peer_that_is_not_connected() -> None:
    async with ends(End(1)) as (one,):
        assert not one.transport.has_capacity(2)
        one.transport.post([(2, numbered(1))])


async def test_a_full_queue_has_no_capacity(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "QUEUE_BYTES", 100)
    queue = transport.PeerSendQueue(takes_parts=True)
    assert queue.has_capacity
    queue.count(100)
    assert not queue.has_capacity


async def test_a_restarted_peer_is_found_again(monkeypatch: pytest.MonkeyPatch) -> None:
    one, two = End(1), End(2)
    async with ends(one, two):
        one.transport.set_voters({2: two.address})
        await until(lambda: PeerConnected(2) in one.events)
        await two.server.stop(None)
        await until(lambda: PeerDisconnected(2) in one.events)
        one.events.clear()
        again = End(2)
        again.server.add_insecure_port(two.address)
        async with ends(again):
            await until(lambda: PeerConnected(2) in one.events)


async def test_a_link_outlives_whatever_ends_its_stream() -> None:
    """A peer that cancels, or sends nonsense, is dialed again."""
    calls = 0

    class Rude(raft_pb2_grpc.RaftServiceServicer):
        async def Exchange(self, _: Any, context: Any) -> None:  # type: ignore[override]  # noqa: N802  gRPC's
            nonlocal calls
            calls += 1
            if calls == 1:
                await context.abort(grpc.StatusCode.CANCELLED, "go away")
            await context.read()
            hello = raft_pb2.RaftHello(protocol=1, cluster_id="c", from_node=2, to_node=1)
            await context.write(raft_pb2.ExchangeResponse(hello=hello))
            if calls == 2:
                await context.abort(grpc.StatusCode.CANCELLED, "go away")
            await context.write(raft_pb2.ExchangeResponse(messages=[raft_pb2.RaftMessage(term=1)]))

    one = End(1)
    server = grpc.aio.server()
    raft_pb2_grpc.add_RaftServiceServicer_to_server(Rude(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with ends(one):
        one.transport.set_voters({2: f"127.0.0.1:{port}"})
        await until(lambda: calls >= 5)
    await server.stop(None)


@pytest.mark.parametrize(("connect_s", "answer_s", "ended_s"), [(0.9, 0.9, None), (9, 0, 1.0), (0, 9, 1.0)])
def test_connecting_and_the_greeting_have_a_second_each(connect_s, answer_s, ended_s) -> None:
    """On a busy event loop, connecting takes many turns."""
    scheduler, ended = Scheduler(1), []
    began_s = scheduler.now
    loop = SimLoop(scheduler, "node", lambda: 1e-5)
    link: Any = SimpleNamespace(peer=2, _transport=SimpleNamespace(hello=lambda _: raft_pb2.RaftHello()))
    call = SimpleNamespace(
        write=lambda _: asyncio.sleep(connect_s), read=lambda: asyncio.sleep(answer_s, raft_pb2.ExchangeResponse())
    )

    async def greet() -> None:
        try:
            await transport.OutboundPeerStream._greet(link, call)
            ended.append(None)
        except TimeoutError:
            ended.append(round(scheduler.now - began_s, 1))

    loop.run(loop.create_task, greet())
    scheduler.run_until(began_s + 20)
    loop.close()
    assert ended == [ended_s]


async def test_the_log_has_a_refusal_that_has_crossed_the_greeting(caplog) -> None:
    caplog.set_level("INFO", transport.log.name)
    async with refusing_during_a_write(wrong_callee("this is node 3")) as address, ends(End(1)) as (one,):
        one.transport.set_voters({2: address})
        await until(lambda: "no consensus stream" in caplog.text)
    assert f"no consensus stream to node 2 at {address}, trying again: this is node 3" in caplog.messages


async def test_a_new_stream_ends_the_old_one_and_its_messages() -> None:
    async with ends(End(1)) as (one,), grpc.aio.insecure_channel(one.address) as channel:
        stub = raft_pb2_grpc.RaftServiceStub(channel)
        hello = raft_pb2.ExchangeRequest(
            hello=raft_pb2.RaftHello(protocol=1, cluster_id="c", from_node=2, to_node=1, journal_id=b"x")
        )
        calls = []
        for _ in range(2):
            call: Any = stub.Exchange()
            await call.write(hello)
            await call.read()
            calls.append(call)
        assert await calls[0].read() is grpc.aio.EOF
        await calls[1].write(raft_pb2.ExchangeRequest(messages=[messages.encode(numbered(7))]))
        await until(lambda: one.numbers() == [7])
        assert one.events[0] == PeerConnected(2)
        assert one.events.index(PeerDisconnected(2)) < len(one.events) - 1 - one.events[::-1].index(PeerConnected(2))
        calls[1].cancel()


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"protocol": 9}, "run the same version"),
        ({"cluster_id": "other"}, "cluster 'other'"),
        ({"to_node": 3}, "wants to reach node 3"),
        ({"from_node": 1}, "not expected"),
        ({"from_node": 0}, "not expected"),
    ],
)
async def test_a_wrong_greeting_is_refused(change: dict[str, Any], said: str) -> None:
    async with ends(End(1)) as (one,), grpc.aio.insecure_channel(one.address) as channel:
        fields: dict[str, Any] = {
            "protocol": 1,
            "cluster_id": "c",
            "from_node": 2,
            "to_node": 1,
            "journal_id": b"x",
        } | change
        call: Any = raft_pb2_grpc.RaftServiceStub(channel).Exchange()
        await call.write(raft_pb2.ExchangeRequest(hello=raft_pb2.RaftHello(**fields)))
        assert await call.code() == grpc.StatusCode.FAILED_PRECONDITION
        assert said in await call.details()
        assert one.events == []


async def test_who_looks_for_another_node_again_and_again_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    async with ends(End(1)) as (one,), grpc.aio.insecure_channel(one.address) as channel:
        hello = raft_pb2.RaftHello(protocol=1, cluster_id="c", from_node=2, to_node=3)
        for _ in range(5):
            call: Any = raft_pb2_grpc.RaftServiceStub(channel).Exchange()
            await call.write(raft_pb2.ExchangeRequest(hello=hello))
            assert await call.code() == grpc.StatusCode.FAILED_PRECONDITION
    assert [record.getMessage() for record in caplog.records if record.levelname == "WARNING"] == [
        "refused a consensus stream: the peer wants to reach node 3, but this is node 1"
    ]


async def test_a_namesake_is_a_stranger_and_a_node_that_is_behind_is_none() -> None:
    async with ends(End(1, "c", "upgraded:a"), End(2, "c", "upgraded:b"), End(2, "c", "upgraded:")) as nodes:
        one, namesake, behind = nodes
        behind.journal_ids |= one.journal_ids
        one.transport.newer_addresses = lambda _: [namesake.address]
        one.transport.set_voters({2: behind.address})
        await until(lambda: PeerConnected(1) in behind.events)
        assert namesake.events == []


@pytest.mark.parametrize("new_one_dials", [True, False])
async def test_a_new_node_that_learns_its_cluster_leaves_the_namesake_that_it_had_met(new_one_dials: bool) -> None:
    async with ends(End(1), End(2, "c", "a")) as (new, namesake):
        if new_one_dials:
            new.transport.set_voters({2: namesake.address})
        else:
            namesake.transport.set_voters({1: new.address})
        await until(lambda: PeerConnected(2) in new.events and PeerConnected(1) in namesake.events)
        new.cluster_uuid = "b"
        namesake.transport.post([(1, numbered(5))])
        await until(lambda: PeerDisconnected(2) in new.events)
        assert new.numbers() == []


@pytest.mark.parametrize("known", ["", "upgraded:"])
@pytest.mark.parametrize("is_registered", [True, False])
async def test_with_its_uuid_an_older_cluster_ends_the_streams_of_all_but_its_members(
    known: str, is_registered: bool
) -> None:
    async with ends(End(1, "c", "upgraded:"), End(2, "c", known)) as (one, peer):
        if is_registered:
            one.journal_ids |= peer.journal_ids
        one.transport.set_voters({2: peer.address})
        await until(lambda: PeerConnected(2) in one.events and PeerConnected(1) in peer.events)
        one.cluster_uuid = "upgraded:a"
        peer.transport.post([(1, numbered(5))])
        await until(lambda: one.numbers() or PeerDisconnected(2) in one.events)
        assert one.numbers() == ([5] if is_registered else [])


@pytest.mark.parametrize("peer_dials", [True, False])
@pytest.mark.parametrize("known", ["", "upgraded:"])
@pytest.mark.parametrize("logged", ["upgraded:a", "upgraded:b", "upgraded:"])
async def test_who_is_behind_may_answer_but_leads_only_with_the_uuid_in_its_log(
    peer_dials: bool, known: str, logged: str
) -> None:
    order = {"type": "timeout_now", "term": 9}
    async with ends(End(1, "c", "upgraded:a"), End(2, "c", known)) as (one, peer):
        peer.journal_ids |= one.journal_ids
        if peer_dials:
            peer.transport.set_voters({1: one.address})
        else:
            one.transport.set_voters({2: peer.address})
        await until(lambda: PeerConnected(1) in peer.events)
        peer.transport.post([(1, numbered(5))])
        await until(lambda: one.numbers() == [5])
        peer.transport.logged_uuid = lambda: logged
        peer.transport.post([(1, order)])
        await until(lambda: PeerDisconnected(2) in one.events or ReceivedRaftMessage(2, order) in one.events)
        assert (ReceivedRaftMessage(2, order) in one.events) == (logged == "upgraded:a")


async def test_a_message_of_no_known_kind_ends_the_stream() -> None:
    async with ends(End(1)) as (one,), grpc.aio.insecure_channel(one.address) as channel:
        call: Any = raft_pb2_grpc.RaftServiceStub(channel).Exchange()
        hello = raft_pb2.RaftHello(protocol=1, cluster_id="c", from_node=2, to_node=1)
        await call.write(raft_pb2.ExchangeRequest(hello=hello))
        await call.read()
        await call.write(raft_pb2.ExchangeRequest(messages=[raft_pb2.RaftMessage(term=1)]))
        assert await call.code() == grpc.StatusCode.ABORTED


async def test_reading_pauses_while_the_inbox_is_full() -> None:
    async with ends(End(1), End(2)) as (one, two):
        one.transport.set_voters({2: two.address})
        await until(lambda: PeerConnected(2) in one.events)
        two.inbox.may_read.clear()
        for number in range(1, 6):
            one.transport.post([(2, numbered(number))])
            await asyncio.sleep(0)
        await until(lambda: len(two.numbers()) >= 1)
        two.inbox.may_read.set()
        await until(lambda: two.numbers() == [1, 2, 3, 4, 5])


class ManualTimeouts:
    """Stands for asyncio.timeout: time passes for it when the test says so."""

    def __init__(self) -> None:
        self.now = 0.0
        self._armed: dict[asyncio.Timeout, float] = {}

    @asynccontextmanager
    async def __call__(self, seconds: float) -> AsyncIterator[None]:
        async with asyncio.timeout(None) as timeout:
            self._armed[timeout] = self.now + seconds
            try:
                yield
            finally:
                del self._armed[timeout]

    def advance(self, seconds: float) -> None:
        self.now += seconds
        for timeout, due in self._armed.items():
            if due <= self.now:
                timeout.reschedule(0.0)


async def test_idle_streams_carry_keepalives_and_dead_ones_are_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    timeouts = ManualTimeouts()
    monkeypatch.setattr(transport, "asyncio", SimpleNamespace(**vars(asyncio) | {"timeout": timeouts}))
    monkeypatch.setattr(transport, "KEEPALIVE_S", 0.01)
    heard: Counter[int] = Counter()
    take = RaftTransport.take

    async def counted(self: RaftTransport, peer: int, greeting: Any, received: Any) -> None:
        heard[peer] += 1
        await take(self, peer, greeting, received)

    monkeypatch.setattr(RaftTransport, "take", counted)
    async with ends(End(1), End(2)) as (one, two):
        one.transport.set_voters({2: two.address})
        await until(lambda: PeerConnected(2) in one.events)
        for _ in range(4):  # more than twice DEAD_S: only keepalives keep it open
            heard.clear()
            await until(lambda: heard[1] > 1 and heard[2] > 1)
            timeouts.advance(0.6 * transport.DEAD_S)
        heard.clear()
        await until(lambda: heard[1] > 1 and heard[2] > 1)
        assert (one.events, two.events) == ([PeerConnected(2)], [PeerConnected(1)])
        monkeypatch.setattr(transport, "KEEPALIVE_S", 3600.0)
        one.transport.set_voters({})
        await until(lambda: PeerDisconnected(2) in one.events)
        one.transport.set_voters({2: two.address})
        await until(lambda: one.events[-1] == PeerConnected(2))

        def is_given_up() -> bool:
            timeouts.advance(1.1 * transport.DEAD_S)
            return one.events.count(PeerDisconnected(2)) > 1

        await until(is_given_up)


_MESSAGES: list[dict[str, Any]] = [
    {"type": "request_vote", "term": 3, "last_log_index": 5, "last_log_term": 2, "journal_id": b"j"},
    {"type": "request_pre_vote", "term": 3, "last_log_index": 5, "last_log_term": 2, "journal_id": b""},
    {"type": "response_vote", "term": 3},
    {"type": "pre_vote_answer", "term": 3, "granted": True, "asked_term": 2},
    {"type": "timeout_now", "term": 3},
    {
        "type": "append_entries",
        "term": 3,
        "commit_index": 4,
        "entries": [RaftLogEntry(b"\0a", 6, 2), RaftLogEntry(b"\1", 7, 3)],
        "prevLogIdx": 5,
        "prevLogTerm": 2,
    },
    {"type": "snapshot_chunk", "term": 3, "chunk": SnapshotChunk(5, 2, 100, 7, 10, b"data", 9, 4)},
    {"type": "next_node_idx", "term": 3, "next_node_idx": 9, "success": True, "reset": False},
    {"type": "next_node_idx", "term": 3, "next_node_idx": 9, "success": False, "reset": True},
    {"type": "next_node_idx", "term": 3, "next_node_idx": 0, "success": False, "reset": False},
    {"type": "snapshot_progress", "term": 3, "index": 5, "received": 10, "sequence": 4},
    {"type": "apply_command", "term": 0, "request_id": 2**51, "command": b"\0c"},
    {"type": "apply_command_response", "term": 0, "request_id": 8, "error": 4},
    {"type": "apply_command_response", "term": 0, "request_id": 8, "log_idx": 5, "log_term": 3},
]


@pytest.mark.parametrize("message", _MESSAGES, ids=lambda message: message["type"])
def test_every_message_survives_the_wire(message: dict[str, Any]) -> None:
    wire = messages.encode(message).SerializeToString()
    assert messages.decode(raft_pb2.RaftMessage.FromString(wire)) == message


@given(st.binary(max_size=200))
def test_garbage_is_a_message_or_an_error_of_its_own(data: bytes) -> None:
    record = raft_pb2.RaftMessage()
    try:
        record.ParseFromString(data)
        messages.decode(record)
    except messages.MalformedMessageError, ValueError:
        pass
    except Exception as error:  # noqa: BLE001  protobuf's own, whatever its place
        assert type(error).__name__ == "DecodeError"  # noqa: PT017  the class moves between protobuf versions
