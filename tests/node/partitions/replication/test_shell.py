"""A leader and a follower whose writes fail, whose messages come late, and whose code breaks a rule."""

import pytest

from penstock.internal.v1 import replication_pb2 as pb
from penstock.node.partitions.replication.events import InvariantViolationError
from penstock.node.partitions.replication.leader import LeaderCore
from penstock.node.partitions.replication.wire import read_request
from penstock.protocol.reasons import Reason
from penstock.storage import MoveStart, Outcome, StorageError, Truncate
from tests.node.partitions.followers.pair import Pair, pair_with
from tests.node.partitions.replica import reason, request


def fail(node, kind):
    """The node's only queued write fails."""
    (write,), node.queue = node.queue, []
    assert isinstance(write, kind)
    node.partition.shell.on_outcome(Outcome(write, None, StorageError("Input/output error")))


def batches(node):
    return node.log.read(0, 100, 1 << 20)


async def diverged():
    """Return a pair with different records at offset 1, and the answers to the leader's. The follower has opened."""
    pair = await pair_with(1)
    pair.tell({1, 2}, 2, leader=2)
    pair.follower.send(request(value=b"never committed"))
    pair.follower.flush()
    pair.tell({1, 2}, 3)
    answers = pair.leader.send(request())
    pair.leader.flush()
    await pair.connect()
    pair.up()
    return pair, answers


async def test_rule_2_a_follower_whose_truncation_failed_acknowledges_nothing_until_it_has_cut_its_log():
    pair, answers = await diverged()
    pair.down()
    fail(pair.follower, Truncate)
    await pair.connect()
    pair.settle()
    assert answers == []
    await pair.connect()
    pair.settle()
    assert (reason(answers), batches(pair.follower)) == (None, batches(pair.leader))


async def test_rule_11_orders_for_a_session_that_the_follower_has_left_drop_nothing():
    pair, _ = await diverged()
    shell = pair.follower.partition.shell
    left = shell.core.follower.session
    pair.link.leave(shell, left, retry=True, at_once=True)
    pair.stream.outbox.seed_portions.add(slot=left.slot)
    pair.stream.outbox.seeds.add(slot=left.slot, portions=1)
    assert pair.stream.outbox.divergences
    pair.down()
    assert pair.follower.queue == []
    assert pb.ReplicateRequest.FromString(pair.link._message()).seed_credit == 1  # or later seeds would stall


async def test_rule_11_a_late_opening_in_a_former_stream_does_not_displace_the_present_session():
    pair = Pair()
    await pair.connect()
    former, late = pair.stream, pair.link._message()
    await pair.connect()
    pair.up()
    former._take(*read_request(late))
    pair.settle()
    pair.write()
    assert pair.leader.partition.high_watermark == 1


async def test_rule_7_a_fetch_with_another_node_epoch_than_its_stream_acknowledges_nothing():
    pair = await pair_with(1)
    pair.link._node_epoch += 1
    pair.write()
    assert (pair.follower.log.state.log_end_offset, pair.leader.partition.high_watermark) == (2, 1)


@pytest.mark.parametrize("who", ["leader", "follower"])
async def test_rule_22_a_trim_is_not_confirmed_while_a_replica_has_failed_to_move_its_start(who):
    pair = await pair_with(2)
    leader, failing = pair.leader.partition.shell, getattr(pair, who)
    leader.move_start(1)
    for step in (pair.down, pair.up, pair.down):
        step()
    fail(failing, MoveStart)
    for step in (pair.leader.flush, pair.follower.flush):
        step()
    assert (failing.partition.log_start_offset, leader.core.leader.has_trimmed(1)) == (0, False)
    leader.tick(0, checkpoint=False)
    pair.settle()
    assert (failing.log.state.log_start_offset, leader.core.leader.has_trimmed(1)) == (1, True)


async def test_a_leader_that_finds_a_rule_broken_acknowledges_nothing_more(monkeypatch):
    def broken(*_):
        raise InvariantViolationError("on purpose")

    pair = await pair_with(1)
    answers = pair.leader.send(request())
    monkeypatch.setattr(LeaderCore, "on_view", broken)
    pair.tell({1, 2})
    pair.settle()
    assert reason(answers) is Reason.OUTCOME_UNKNOWN
    assert reason(pair.leader.send(request())) is Reason.NOT_LEADER
