"""The one way to call an owner, in virtual time; and that nothing in the node goes around it."""

import asyncio
import re
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest

from penstock.node.cluster.forwarding import (
    LAST_ANSWER_S,
    LEADER_MOVES,
    Effect,
    Forwarder,
    Owner,
    after_write,
    coordinator_of,
    leader_of,
)
from penstock.node.cluster.peers import PeerEndpoint
from penstock.node.process.clock import loop_s
from penstock.node.settings.config import Endpoint
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.callee import wrong_callee
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, PartitionInfo, TopicConfig, TopicInfo
from tests.node.services.records.test_publish_fates import in_virtual_time

NODE = Path(__file__).parents[3] / "node"
TOPIC = b"t" * 16
UNKNOWN = Reason.OUTCOME_UNKNOWN
SILENCE_S = 60.0


class Peer:
    """A node and the channel to it. Its answers are errors, or the seconds after which it succeeds."""

    def __init__(self, *answers, is_reachable=True):
        self.answers = list(answers)
        self.is_reachable = is_reachable
        self.asked = 0

    def get_state(self):
        return grpc.ChannelConnectivity.READY if self.is_reachable else grpc.ChannelConnectivity.CONNECTING

    async def channel_ready(self):
        await asyncio.sleep(SILENCE_S)

    async def answer(self, timeout_s):
        self.asked += 1
        answer = self.answers.pop(0) if self.answers else 0.0
        if isinstance(answer, Reason | PenstockError):
            raise PenstockError(answer, "no") if isinstance(answer, Reason) else answer
        await asyncio.sleep(min(answer, timeout_s))
        if answer > timeout_s:
            raise PenstockError(UNKNOWN, "the deadline has passed")
        return self


def image_led_by(leader):
    info = PartitionInfo(0, (1, 2), (1, 2), (), leader, 0, 0, 1)
    return MetadataImage(topics={TOPIC: TopicInfo(TOPIC, "t", TopicConfig(), (info,))})


def call(effect, first, second=None, *, moves_to=None, is_out_of_service=lambda: False):
    """Call the leader, which is `first` until another is elected after 0.1 s. Return the end and its time."""

    async def play():
        peers, view, began_s = {1: first, 2: second}, SimpleNamespace(image=image_led_by(1)), loop_s()
        forwarder = Forwarder(
            peers.get, lambda node_id: PeerEndpoint(Endpoint(f"host{node_id}", 9093)), is_out_of_service
        )

        def elect():
            old, view.image = view.image, image_led_by(moves_to or 1)
            forwarder.on_image(old, view.image)

        def once(_):
            topic = view.image.topics[TOPIC]
            owner = leader_of(topic, topic.partitions[0], lambda: view.image)
            return forwarder.call(owner, Peer.answer, began_s + 10, effect)

        asyncio.get_running_loop().call_later(0.1, elect)
        try:
            end = await forwarder.retry(once, began_s + 10, LEADER_MOVES, effect)
        except PenstockError as error:
            end = error
        return end, loop_s() - began_s

    return in_virtual_time(play())


@pytest.mark.parametrize("refusal", [Reason.TOPIC_EXISTS, Reason.PRODUCER_FENCED, Reason.NOT_ENOUGH_REPLICAS])
@pytest.mark.parametrize(
    ("effect", "first", "is_unknown"),
    [(Effect.IDEMPOTENT, UNKNOWN, True), (Effect.IDEMPOTENT, Reason.NOT_LEADER, False), (Effect.NONE, UNKNOWN, False)],
)
def test_a_refusal_stands_only_if_no_attempt_may_have_had_an_effect(effect, first, is_unknown, refusal):
    error, _ = call(effect, Peer(first, Reason.NOT_LEADER, refusal))
    assert error.reason is (UNKNOWN if is_unknown else refusal)
    assert refusal.name in str(error)


def test_no_owner_until_the_deadline_does_not_undo_an_unanswered_attempt():
    assert call(Effect.IDEMPOTENT, Peer(SILENCE_S), moves_to=NO_LEADER)[0].reason is UNKNOWN
    assert call(Effect.NONE, Peer(SILENCE_S), moves_to=NO_LEADER)[0].reason is Reason.LEADER_NOT_AVAILABLE


@pytest.mark.parametrize(("effect", "reason"), [(Effect.UNREPEATABLE, UNKNOWN), (Effect.IDEMPOTENT, Reason.INTERNAL)])
def test_what_a_repetition_could_make_worse_is_sent_once(effect, reason):
    peer = Peer(reason)
    assert (call(effect, peer)[0].reason, peer.asked) == (reason, 1)


@pytest.mark.parametrize("effect", [Effect.NONE, Effect.IDEMPOTENT])
def test_a_call_leaves_a_silent_owner_as_soon_as_there_is_another(effect):
    successor = Peer()
    assert call(effect, Peer(SILENCE_S), successor, moves_to=2) == (successor, pytest.approx(0.1, abs=0.01))


def test_a_call_that_was_not_sent_goes_to_the_next_owner_at_once():
    successor = Peer()
    end = call(Effect.UNREPEATABLE, Peer(is_reachable=False), successor, moves_to=2)
    assert end == (successor, pytest.approx(0.1, abs=0.01))


def test_a_former_owner_has_a_moment_to_answer_what_cannot_be_repeated():
    former, successor = Peer(LAST_ANSWER_S), Peer()
    assert call(Effect.UNREPEATABLE, former, successor, moves_to=2)[0] is former
    error, took_s = call(Effect.UNREPEATABLE, Peer(SILENCE_S), successor, moves_to=2)
    assert (error.reason, successor.asked, took_s) == (UNKNOWN, 0, pytest.approx(0.1 + LAST_ANSWER_S, abs=0.01))


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_caller_that_leaves_is_cancelled_whatever_becomes_of_the_owner(is_replaced):
    async def play():
        forwarder = Forwarder(lambda _: Peer(SILENCE_S), lambda _: None, lambda: False)
        owner = Owner(1, "the controller", lambda: not is_replaced)
        task = asyncio.create_task(forwarder.call(owner, Peer.answer, loop_s() + 10, Effect.NONE))
        await asyncio.sleep(1)
        forwarder.recheck()
        asyncio.get_running_loop().call_later(0, task.cancel)
        await asyncio.wait({task})
        return task.cancelled()

    assert in_virtual_time(play())


def test_rule_71_a_node_that_is_out_of_service_repeats_only_what_may_have_had_an_effect():
    def end(effect, *answers, after):
        """The node is out of service once it has made so many attempts."""
        peer = Peer(*answers)
        result, _ = call(effect, peer, is_out_of_service=lambda: peer.asked >= after)
        return "answered" if result is peer else result.reason, peer.asked

    assert end(Effect.IDEMPOTENT, after=0) == (Reason.NOT_SERVING, 0)
    assert end(Effect.IDEMPOTENT, Reason.NOT_LEADER, after=1) == (Reason.NOT_SERVING, 1)
    assert end(Effect.NONE, UNKNOWN, after=1) == (Reason.NOT_SERVING, 1)
    assert end(Effect.IDEMPOTENT, UNKNOWN, Reason.NOT_LEADER, after=1) == ("answered", 3)


def test_other_changes_of_the_metadata_end_no_attempt():
    peer = Peer(5.0)
    assert (call(Effect.IDEMPOTENT, peer)[0], peer.asked) == (peer, 1)


def test_an_owner_that_cannot_be_reached_is_named_with_its_address():
    error, took_s = call(Effect.UNREPEATABLE, Peer(is_reachable=False))
    assert error.reason is Reason.LEADER_NOT_AVAILABLE
    assert error.message == "the leader of partition 0 of 't', node 1 at host1:9093, cannot be reached"
    assert took_s == pytest.approx(10, abs=0.1)


def test_a_stranger_at_the_owners_address_has_done_nothing():
    error, _ = call(Effect.UNREPEATABLE, Peer(*[wrong_callee("this is node 7")] * 1_000))
    assert error.reason is Reason.LEADER_NOT_AVAILABLE
    assert "node 1 at host1:9093, cannot be reached: this is node 7" in error.message


def test_a_coordinator_is_current_until_another_is_named():
    errors = [PenstockError(Reason.NOT_COORDINATOR, "", {"coordinator": "2"})]

    def find():
        if errors:
            raise errors[0]
        return "here"

    owner = coordinator_of(find)
    assert isinstance(owner, Owner)
    assert (owner.node_id, owner.is_current()) == (2, True)
    errors[0] = PenstockError(Reason.NOT_SERVING, "this node does not know")
    assert owner.is_current()
    errors[0] = PenstockError(Reason.NOT_COORDINATOR, "", {"coordinator": "3"})
    assert not owner.is_current()
    errors.clear()
    assert (coordinator_of(find), owner.is_current()) == ("here", False)


@pytest.mark.parametrize(("may_have_written", "told"), [(True, UNKNOWN), (False, Reason.NO_CONTROLLER)])
def test_a_later_step_does_not_say_that_nothing_happened(may_have_written, told):
    with pytest.raises(PenstockError) as raised, after_write(may_have_written=may_have_written):
        raise PenstockError(Reason.NO_CONTROLLER, "none")
    assert raised.value.reason is told


FETCHES_A_CHANNEL = re.compile(r"channel_to\b|PeerChannelPool|aio\.Channel \| None|import .*\bis_connected\b")
NO_FORWARDING = {
    "cluster/forwarding.py": "it is the one way",
    "cluster/peers.py": "it owns the channels",
    "parts/cluster.py": "it makes the channels and the forwarders",
    "parts/membership.py": "it makes the clients of the controller",
    "parts/platform.py": "it opens channels",
    "parts/health": "wiring",
    "partitions/replica": "replication",
    "partitions/repair/": "it asks each replica",
    "cluster/links/": "it probes each node",
    "cluster/metadata_propagation.py": "it asks each node",
    "cluster/vitals/": "it asks each node",
    "services/health/": "it asks each node",
    "services/subscriptions/": "it lends channels to the Python client, which finds leaders by itself",
}


def test_only_the_forwarder_fetches_a_channel_to_an_owner():
    """A new call to a leader, a coordinator or the controller belongs in `Forwarder.call` and `Forwarder.retry`."""
    fetching = [path for path in NODE.rglob("*.py") if FETCHES_A_CHANNEL.search(path.read_text(encoding="utf-8"))]
    names = [path.relative_to(NODE).as_posix() for path in fetching]
    assert "cluster/forwarding.py" in names
    assert [name for name in names if not name.startswith(tuple(NO_FORWARDING))] == []
