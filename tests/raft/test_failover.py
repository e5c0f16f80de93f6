"""How soon the voters replace a leader whose connections have closed, in virtual time."""

import pytest

from penstock.raft.machine import REOPEN_S, TURN_S, PeerConnected, PeerDisconnected
from tests.raft.metadata.small import Bench, Peer

STEP_S = 0.01


def leader_of(bench: Bench, dead: int = 0) -> int | None:
    """Return the node that leads, the dead one aside."""
    return next((n for n, peer in bench.peers.items() if n != dead and peer.machine._isLeader()), None)


def wait_s(bench: Bench, dead: int) -> float:
    """Return how long it takes until there is another leader."""
    began = bench.now
    while leader_of(bench, dead) is None:
        assert bench.now - began < 5, "nobody is elected"
        bench.run(STEP_S, STEP_S)
    return bench.now - began


def questions(peer: Peer) -> int:
    return sum(message["type"] == "request_pre_vote" for _, message in peer.sent)


def led_by(patch: pytest.MonkeyPatch, node_id: int, count: int = 3) -> Bench:
    bench = Bench(patch, count=count)
    bench.start(*range(1, count + 1))
    bench.elect(node_id)
    bench.run(0.2)
    return bench


@pytest.mark.parametrize("count", [3, 5])
def test_each_dead_leader_is_replaced_without_an_election_timeout(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    bench = led_by(monkeypatch, 1, count)
    for _ in range(20):
        dead = leader_of(bench)
        assert dead is not None
        bench.isolate(dead)
        assert wait_s(bench, dead) <= REOPEN_S + TURN_S + 2 * STEP_S
        bench.cut.clear()
        bench.start(dead)
        bench.run(0.2)


def test_who_still_hears_from_the_dead_is_asked_again_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = led_by(monkeypatch, 1)
    bench.cut = {(1, 2), (2, 1), (1, 3), (3, 1)}
    bench.peers[2].round(PeerDisconnected(1))
    bench.run(0.1, STEP_S)
    assert leader_of(bench, 1) is None
    bench.peers[3].round(PeerDisconnected(1))
    assert wait_s(bench, 1) <= 2 * TURN_S + STEP_S


def test_a_leader_that_connects_again_is_not_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = led_by(monkeypatch, 1)
    for follower in (2, 3):
        bench.peers[follower].round(PeerDisconnected(1))
        bench.peers[follower].round(PeerConnected(1))
    bench.now += REOPEN_S + 3 * TURN_S  # its next heartbeat is still to come
    for follower in (2, 3):
        bench.peers[follower].round()
        assert not questions(bench.peers[follower])


def test_two_that_ask_at_the_same_time_do_not_split_the_votes(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = led_by(monkeypatch, 1)
    term = bench.peers[2].machine.raftCurrentTerm
    bench.isolate(1)
    bench.now += REOPEN_S + TURN_S + STEP_S
    for follower in (2, 3):
        bench.peers[follower].round()
        assert questions(bench.peers[follower]) == 1
    bench.run(STEP_S, STEP_S)
    assert (leader_of(bench, 1), bench.peers[2].machine.raftCurrentTerm) == (2, term + 1)
