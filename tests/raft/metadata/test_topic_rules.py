"""Rules between a topic and its queues or replicas hold whichever side changes, and also if both change at once."""

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.topics import plan_add, plan_alter, plan_create
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.command import encode
from penstock.raft.metadata.queues import QueueSettings, settings_record
from penstock.raft.metadata.topic_rules import RULES_LEVEL
from penstock.v1 import topic_service_pb2 as v1
from tests.raft.metadata.metadata_world import World, id16

COMPACT = {"cleanup_policy": "CLEANUP_POLICY_COMPACT"}
both_levels = pytest.mark.parametrize("level", [RULES_LEVEL - 1, RULES_LEVEL])


def with_topic(*partitions, level=RULES_LEVEL, **fields):
    world = World.with_nodes(4, level=level)
    world.create("t", *partitions or [(1,)], minimum=1, **fields)
    return world


def alteration(world, **config):
    return encode(plan_alter(world.image, v1.AlterTopicRequest(name="t", config=config)).command)


def add_queue(world):
    return world.do(alter_queue=pb.AlterQueue(name="q", settings=settings_record(QueueSettings(dead_letter_topic="t"))))


def move(world, target):
    assert not world.reassign(target).refusal
    world.alter_isr(world.partition().replicas)
    assert not world.complete().refusal
    return world.topic().config.min_insync_replicas


@both_levels
@pytest.mark.parametrize("config", [COMPACT, {"key_schema_validation": True}, {"value_schema_validation": True}])
def test_a_dead_letter_topic_gets_no_setting_that_its_queue_would_have_refused(level, config):
    world = with_topic(level=level)
    add_queue(world)
    with pytest.raises(PenstockError, match="dead letters of queue 'q'") as refused:
        alteration(world, **config)
    assert refused.value.metadata["setting"] in config
    world.do(delete_topic=pb.DeleteTopic(topic_id=world.topic().topic_id))
    with pytest.raises(PenstockError, match="dead letters of queue 'q'"):
        plan_create(world.image, v1.CreateTopicRequest(name="t", config=config), id16("new"), 0)


@both_levels
@pytest.mark.parametrize("order", [1, -1])
def test_the_second_of_two_crossing_changes_is_refused_but_not_in_an_old_journal(level, order):
    world = with_topic(level=level)
    compact = alteration(world, **COMPACT)
    changes = [lambda: world.apply(compact), lambda: add_queue(world)][::order]
    assert [bool(change().refusal) for change in changes] == [False, level == RULES_LEVEL]
    assert not world.apply(alteration(world, max_batch_bytes=4096)).refusal


@both_levels
def test_a_higher_minimum_does_not_cross_a_move_to_fewer_replicas(level):
    world = with_topic((1, 2, 3), level=level)
    higher = alteration(world, min_insync_replicas=3)
    world.reassign([1, 2])
    assert bool(world.apply(higher).refusal) == (level == RULES_LEVEL)


def test_new_partitions_do_not_cross_a_higher_minimum():
    world = with_topic()
    added = plan_add(world.image, v1.AddPartitionsRequest(name="t", partitions=2), 0).command
    move(world, [1, 2, 3])
    assert world.apply(encode(added)).refusal == pb.REFUSAL_STALE


@pytest.mark.parametrize("internal", [False, True])
def test_the_default_minimum_follows_the_replicas_there_and_back(internal):
    world = with_topic(internal=internal)
    assert [move(world, target) for target in ([1, 2], [1, 2, 3], [1, 2, 4], [1], [1, 2, 3])] == [1, 2, 2, 1, 2]


def test_a_move_back_empties_the_elr_and_its_cancellation_raises_the_minimum_again():
    world = with_topic()
    move(world, [1, 2, 3])
    world.alter_isr([1])
    assert world.partition().elr
    world.reassign([4])
    assert (world.partition().elr, world.partition().target) == ((), (4,))
    world.reassign([])
    assert world.topic().config.min_insync_replicas == 2


def test_the_minimum_stays_in_an_old_journal_and_while_any_partition_has_few_replicas():
    assert move(with_topic(level=RULES_LEVEL - 1), [1, 2, 3]) == 1
    assert move(with_topic((1,), (2,)), [1, 2, 3]) == 1


def test_a_minimum_that_was_chosen_stays():
    assert move(with_topic((1, 2, 3)), [1, 2, 4]) == 1
    world = with_topic()
    world.apply(alteration(world, min_insync_replicas=1))
    assert move(world, [1, 2, 3]) == 1
    world = with_topic()
    move(world, [1, 2, 3])
    world.apply(alteration(world, min_insync_replicas=2))
    assert world.reassign([1]).refusal == pb.REFUSAL_INVALID
