"""Two processes with one node id: which one counts, and when the other is told to end. Each rule has a mutant."""

from collections.abc import Callable

import pytest

from penstock.internal.v1 import raft_pb2
from penstock.raft.errors import NodeIdTakenError, TwinError
from penstock.raft.machine import PeerConnected, PeerDisconnected
from penstock.raft.twins import MAX_RIVALS, NodeIdClaims
from tests.mutation import mutant_of
from tests.raft.test_transport import End, ends, numbered
from tests.waiting import until

pytestmark = pytest.mark.long

Claims = type[NodeIdClaims]


def hello(start: bytes, journal: bytes = b"journal") -> raft_pb2.RaftHello:
    return raft_pb2.RaftHello(from_node=3, journal_id=journal, start_id=start, address=f"{start.decode()}:1")


def verdict(claims: NodeIdClaims, greeting: raft_pb2.RaftHello) -> str:
    try:
        claims.acquire(greeting)
    except NodeIdTakenError as error:
        return "ends" if isinstance(error, TwinError) else "waits"
    return "counts"


def a_clone_is_refused_while_the_first_has_a_stream(kind: Claims) -> None:
    claims = kind()
    claim, _ = claims.acquire(hello(b"first")), claims.acquire(hello(b"first"))
    claims.release(3, claim)
    assert verdict(claims, hello(b"second")) == "waits"
    claims.release(3, claim)
    assert verdict(claims, hello(b"second")) == "counts"


def only_an_answer_to_a_later_question_shows_that_the_first_lives(kind: Claims) -> None:
    claims = kind(lambda _: b"first")
    claim = claims.acquire(hello(b"first"))
    assert [verdict(claims, hello(b"twin")) for _ in range(2)] == ["waits", "waits"]
    claim.answered = claim.question
    assert verdict(claims, hello(b"twin")) == "ends"
    assert [verdict(claims, hello(b"restarted")) for _ in range(2)] == ["waits", "waits"]


def nobody_ends_unless_the_first_is_known_to_be_registered(kind: Claims) -> None:
    for registered in (b"", b"former"):
        claims = kind({3: registered}.__getitem__)
        claim = claims.acquire(hello(b"first"))
        verdict(claims, hello(b"second"))
        claim.answered = claim.question
        assert verdict(claims, hello(b"second")) == "waits"


def the_registered_process_displaces_a_twin_that_came_first(kind: Claims) -> None:
    claims = kind(lambda _: b"real")
    twin = claims.acquire(hello(b"twin"))
    assert verdict(claims, hello(b"real")) == "waits"
    twin.answered = twin.question
    assert verdict(claims, hello(b"real")) == "counts"
    assert not claims.holds(3, twin)
    claims.release(3, twin)
    assert verdict(claims, hello(b"twin")) == "waits"


MUTANTS: dict[Callable[[Claims], None], tuple[str, str]] = {
    a_clone_is_refused_while_the_first_has_a_stream: ("not claim.streams and ", ""),
    only_an_answer_to_a_later_question_shows_that_the_first_lives: (">= claim.rivals[rival]", "> 0"),
    nobody_ends_unless_the_first_is_known_to_be_registered: (" or registered != claim.hello.start_id", ""),
    the_registered_process_displaces_a_twin_that_came_first: ("registered == rival", "False"),
}


@pytest.mark.parametrize("scenario", MUTANTS, ids=lambda scenario: scenario.__name__)
def test_a_rule_holds_and_its_mutant_breaks_it(scenario: Callable[[Claims], None]) -> None:
    scenario(NodeIdClaims)
    mutant = mutant_of(NodeIdClaims, *MUTANTS[scenario])
    with pytest.raises(AssertionError):
        scenario(mutant)


def test_a_twin_that_starts_again_and_again_takes_no_more_memory() -> None:
    claims = NodeIdClaims()
    claim = claims.acquire(hello(b"first"))
    for start in range(3 * MAX_RIVALS):
        verdict(claims, hello(b"%d" % start))
    assert len(claim.rivals) == MAX_RIVALS


def process(start: bytes, told: list[str]) -> End:
    end = End(3)
    end.transport.start_id, end.transport.address = start, "three:1"
    end.transport.on_replaced = told.append
    return end


@pytest.mark.parametrize("is_voter", [True, False])
async def test_a_twin_is_told_where_the_first_runs_and_none_of_its_messages_count(is_voter: bool) -> None:
    first_told: list[str] = []
    twin_told: list[str] = []
    async with ends(End(1), process(b"first", first_told), process(b"twin", twin_told)) as (one, first, twin):
        one.transport.claims = NodeIdClaims(lambda _: b"first")
        one.transport.set_voters({3: first.address} if is_voter else {})
        first.transport.set_voters({1: one.address})
        await until(lambda: PeerConnected(3) in one.events and PeerConnected(1) in first.events)
        twin.transport.set_voters({1: one.address})
        await until(lambda: twin_told)
        assert "runs at three:1, and a second process with its id was refused at 127.0.0.1:" in twin_told[0]
        assert (one.events, twin.events, first_told) == ([PeerConnected(3)], [], [])


async def test_a_twin_that_came_first_loses_its_streams_to_the_registered_process() -> None:
    real_told: list[str] = []
    twin_told: list[str] = []
    async with ends(End(1), process(b"real", real_told), process(b"twin", twin_told)) as (one, real, twin):
        one.transport.claims = NodeIdClaims(lambda _: b"real")
        one.transport.set_voters({3: twin.address})
        twin.transport.set_voters({1: one.address})
        await until(lambda: PeerConnected(3) in one.events and PeerConnected(1) in twin.events)
        real.transport.set_voters({1: one.address})
        await until(lambda: PeerConnected(1) in real.events)
        twin.transport.post([(1, numbered(1))])
        real.transport.post([(1, numbered(2))])
        await until(lambda: twin_told and PeerDisconnected(3) in one.events and one.numbers())
        assert (one.numbers(), real_told) == ([2], [])
