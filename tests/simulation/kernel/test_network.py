"""The simulated network keeps its word: frames of a connection in order and whole, whatever the links do."""

import random

import pytest

from tests.simulation.kernel.network import FIRST_RTO_S, SEGMENT_BYTES, TCP_GIVES_UP_S, End, Firewall, Network, Weather
from tests.simulation.kernel.scheduler import Scheduler


class Pair:
    """A connection from "a" to "b", and what both sides hear."""

    def __init__(self, seed: int) -> None:
        self.scheduler = Scheduler(seed)
        self.network = Network(self.scheduler, self.scheduler.rng("network"), Weather(slow_share=0.2, slow_s=0.3))
        self.heard: dict[str, list[object]] = {"a": [], "b": []}
        self.closed: dict[str, list[str]] = {"a": [], "b": []}
        self.ends: dict[str, End] = {}
        self.network.listen("b", 1, self.take)
        self.network.connect("a", "b", 1, self.take)

    def take(self, end: End | str) -> None:
        assert isinstance(end, End)
        self.ends[end.host] = end
        end.on_frame = self.heard[end.host].append
        end.on_close = self.closed[end.host].append

    def stand(self) -> None:
        self.pass_time(1.0)
        assert set(self.ends) == {"a", "b"}

    def pass_time(self, seconds: float) -> None:
        self.scheduler.run_until(self.scheduler.now + seconds)


@pytest.mark.parametrize("seed", range(40))
def test_frames_arrive_in_order_and_whole_over_links_that_are_cut_and_heal(seed: int) -> None:
    pair = Pair(seed)
    pair.stand()
    rng = random.Random(seed)
    sent: dict[str, list[object]] = {"a": [], "b": []}
    for number in range(400):
        host = rng.choice("ab")
        sent[host].append(number)
        pair.ends[host].send(number)
        pair.pass_time(rng.choice((0, 0.001, 0.05)))
        if rng.random() < 0.1:
            pair.network.cut(*rng.choice((("a", "b"), ("b", "a"))))
        if rng.random() < 0.3:
            pair.network.heal_all()
    pair.network.heal_all()
    pair.pass_time(20.0)
    assert pair.heard == {"a": sent["b"], "b": sent["a"]}


def test_a_close_arrives_after_what_was_sent_before_it() -> None:
    pair = Pair(1)
    pair.stand()
    for number in range(5):
        pair.ends["a"].send(number)
    pair.ends["a"].close("bye")
    pair.ends["b"].send("too late")
    pair.pass_time(1.0)
    assert pair.heard["b"] == [0, 1, 2, 3, 4]
    assert pair.closed == {"a": [], "b": ["bye"]}
    assert pair.heard["a"] == []


def test_what_is_sent_over_a_cut_waits_and_is_given_up_in_the_end() -> None:
    pair = Pair(2)
    pair.stand()
    pair.network.cut("a", "b")
    pair.ends["a"].send("x")
    pair.ends["b"].send("y")
    pair.ends["b"].user_timeout_s = 5.0
    pair.pass_time(4.9)
    assert pair.heard == {"a": ["y"], "b": []}
    assert pair.closed == {"a": [], "b": []}
    pair.pass_time(TCP_GIVES_UP_S - 5.0)
    assert pair.closed == {"a": [], "b": ["connection timed out"]}  # it was not acknowledged
    pair.pass_time(0.2)
    assert pair.closed["a"] == ["connection timed out"]


def test_after_a_cut_nothing_arrives_before_the_next_retransmission() -> None:
    pair = Pair(2)
    pair.stand()
    pair.network.cut("a", "b")
    pair.ends["a"].send("x")
    pair.pass_time(13.0)
    pair.network.heal_all()
    pair.ends["a"].send("y")
    pair.pass_time(12.3)
    assert pair.heard["b"] == []
    pair.pass_time(0.5)
    assert pair.heard["b"] == ["x", "y"]


def test_an_address_that_was_left_never_answers_and_the_name_gives_the_new_one() -> None:
    pair = Pair(2)
    pair.stand()
    network, old = pair.network, pair.ends["a"]
    former = network.look_up("b")
    network.move("b")
    assert network.look_up("b") == former
    network.power("b")
    network.listen("b", 1, lambda _: None)
    answers: list[object] = []
    old.send("who is there")
    network.connect("a", "b", 1, answers.append, former)
    pair.pass_time(900.0)
    assert (answers, pair.closed["a"]) == ([], [])
    network.connect("a", "b", 1, answers.append)
    pair.pass_time(1.0)
    assert isinstance(answers[0], End)


def test_a_reset_ends_both_sides_at_once() -> None:
    pair = Pair(3)
    pair.stand()
    pair.network.cut("a", "b", reset=True)
    assert pair.closed == {"a": ["connection reset"], "b": ["connection reset"]}


def test_a_lost_process_is_told_and_a_lost_host_is_not() -> None:
    pair = Pair(4)
    pair.stand()
    pair.network.lose_host("b", silently=False)
    pair.pass_time(1.0)
    assert pair.closed["a"] == ["connection reset"]
    pair = Pair(4)
    pair.stand()
    pair.network.lose_host("b", silently=True)
    pair.pass_time(10 * TCP_GIVES_UP_S)
    assert pair.closed["a"] == []
    pair.network.power("b")
    pair.ends["a"].send("who is there")
    pair.pass_time(1.0)
    assert pair.closed["a"] == ["connection reset"]


def test_a_dial_is_refused_waits_over_a_cut_and_can_be_given_up() -> None:
    pair = Pair(5)
    pair.stand()
    answers: list[object] = []
    pair.network.connect("a", "b", 2, answers.append)
    pair.network.connect("a", "nobody", 1, answers.append)
    pair.pass_time(1.0)
    assert answers == ["refused", "refused"]
    pair.network.cut("a", "b")
    pair.network.connect("a", "b", 2, answers.append)
    gone = pair.network.connect("a", "b", 2, answers.append)
    pair.pass_time(2.5)
    assert len(answers) == 2
    gone.give_up()
    pair.network.heal_all()
    pair.pass_time(6.0)
    assert len(answers) == 3


def test_what_the_server_sends_first_comes_after_the_answer() -> None:
    for seed in range(50):
        scheduler = Scheduler(seed)
        network = Network(scheduler, scheduler.rng("network"))
        heard: list[object] = []

        def greet(end: End) -> None:
            end.send("hello")
            end.close("bye")

        def answered(end: End | str, heard: list[object] = heard) -> None:
            assert isinstance(end, End)
            end.on_frame = heard.append
            end.on_close = heard.append

        network.listen("b", 1, greet)
        network.connect("a", "b", 1, answered)
        scheduler.run_until(scheduler.now + 1.0)
        assert heard == ["hello", "bye"]


@pytest.mark.parametrize("refuses", [False, True])
@pytest.mark.parametrize("spares_established", [False, True])
def test_a_firewall_stops_only_the_connections_that_one_host_opens(refuses: bool, spares_established: bool) -> None:
    pair = Pair(1)
    pair.stand()
    network, answers, heard = pair.network, [], []
    network.firewalls["a", "b"] = Firewall(refuses, spares_established)
    pair.ends["a"].send("old")
    network.connect("a", "b", 1, answers.append)
    network.listen("a", 1, lambda end: end.send("back"))
    network.connect("b", "a", 1, lambda end: setattr(end, "on_frame", heard.append))
    pair.pass_time(10.0)
    assert answers == ["refused"] * refuses
    assert heard == ["back"]
    assert pair.heard["b"] == ["old"] * spares_established
    assert pair.closed == {"a": ["connection reset"] * (refuses and not spares_established), "b": []}


def test_a_connection_stalls_at_the_first_frame_that_is_too_large_for_its_link() -> None:
    pair = Pair(1)
    pair.stand()
    pair.network.narrow.add(("a", "b"))
    frames = [b"small", bytes(SEGMENT_BYTES + 1), b"behind it"]
    for frame in frames:
        pair.ends["a"].send(frame)
        pair.ends["b"].send(frame)
    pair.pass_time(10.0)
    assert pair.heard == {"a": frames, "b": frames[:1]}
    pair.network.heal_all()
    pair.pass_time(20.0)
    assert pair.heard["b"] == frames


def test_a_stalled_connection_ends_after_its_user_timeout() -> None:
    pair = Pair(1)
    pair.stand()
    pair.network.narrow.add(("a", "b"))
    pair.ends["a"].user_timeout_s = 5.0
    pair.ends["a"].send(bytes(SEGMENT_BYTES + 1))
    pair.pass_time(6.0)
    assert pair.closed["a"] == ["connection timed out"]


@pytest.mark.parametrize("frame_bytes", [500, 50_000])
def test_lost_packets_cost_at_least_the_throughput_that_they_cost_tcp(frame_bytes: int) -> None:
    pair, share, seconds = Pair(1), 0.12, 60.0
    pair.stand()
    pair.network.weather = Weather()
    pair.network.losses["a", "b"] = share
    frames = [bytes([number % 256]) * frame_bytes for number in range(5_000_000 // frame_bytes)]
    for frame in frames:
        pair.ends["a"].send(frame)
    pair.pass_time(seconds)
    timeouts_s = FIRST_RTO_S * 3 * (3 * share / 8) ** 0.5 * share * (1 + 32 * share**2)  # for each packet, by Padhye
    assert 0.5 < len(pair.heard["b"]) * frame_bytes / (seconds * SEGMENT_BYTES / timeouts_s) < 1.0
    pair.pass_time(600.0)
    assert pair.heard["b"] == frames


@pytest.mark.parametrize("seed", range(5))
def test_a_link_that_loses_half_delays_frames_and_keeps_their_order(seed: int) -> None:
    pair = Pair(seed)
    pair.stand()
    pair.network.weather = Weather()
    pair.network.lossy.add(("a", "b"))
    frames = [bytes([number]) * 500 for number in range(20)]
    for frame in frames:
        pair.ends["a"].send(frame)
    pair.pass_time(0.1)
    assert len(pair.heard["b"]) < len(frames)
    pair.pass_time(600.0)
    assert pair.heard["b"] == frames
