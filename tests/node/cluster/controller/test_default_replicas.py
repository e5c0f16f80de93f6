"""Which topics get more replicas when the cluster has three machines."""

from dataclasses import replace

import pytest

from penstock.internal.v1 import controller_pb2 as controller
from penstock.node.cluster.controller.default_replicas import before_moves, next_command
from penstock.node.cluster.controller.topics import plan_alter, plan_create
from penstock.node.kafka.admin.topic_settings import change
from penstock.node.services.health.problems import problems
from penstock.raft.metadata.topic_rules import with_replication_factor
from penstock.v1 import topic_service_pb2 as v1
from tests.node.cluster.controller.test_placement import image_of

ID = bytes(16)


def cluster(nodes, **request):
    """Return the metadata of so many nodes, with a topic from the time when there was one."""
    first, later = (replace(image_of(dict.fromkeys(range(1, n + 1), "")), feature_level=23) for n in (1, nodes))
    topic = plan_create(first, v1.CreateTopicRequest(name="t", **request), ID, 0).topic
    return replace(later, topics={ID: topic}, topic_ids={"t": ID})


@pytest.mark.parametrize(
    ("nodes", "asked"),
    [(1, {}), (2, {}), (3, {"replication_factor": 1}), (3, {"assignments": [{"replicas": [1]}]})],
)
def test_small_clusters_and_named_factors_stay_as_they_are_and_are_healthy(nodes, asked):
    image = cluster(nodes, **asked)
    assert next_command(image) is None
    assert not [one for one in problems(image, 1) if "topic" in one.metadata]


@pytest.mark.parametrize("config", [{}, {"restoring": "monday"}])
def test_a_default_factor_grows_and_is_a_problem_until_then(config):
    image = cluster(3, config=config)
    assert [list(one.target) for one in next_command(image).reassign_partitions.reassignments] == [[1, 2, 3]]
    assert [one.reason for one in problems(image, 1) if "topic" in one.metadata] == ["UNDER_REPLICATED"]


@pytest.mark.parametrize("state", ["fenced", "draining"])
def test_no_move_begins_to_a_node_that_cannot_take_it(state):
    image = cluster(3)
    assert next_command(replace(image, nodes={**image.nodes, 3: replace(image.nodes[3], **{state: True})})) is None


@pytest.mark.parametrize(("replicas", "is_choice"), [([2], False), ([], False), ([1, 2], True), ([1, 2, 3], False)])
def test_only_a_move_to_another_number_below_three_is_a_choice(replicas, is_choice):
    assert bool(before_moves(cluster(3), [controller.PartitionTarget(topic_id=ID, replicas=replicas)])) == is_choice


@pytest.mark.parametrize("minimum", [1, 2])
def test_the_minimum_of_a_kafka_client_holds_once_it_can(minimum):
    config = cluster(3, config=change([("min.insync.replicas", str(minimum))], 1).config).topics[ID].config
    assert (config.min_insync_replicas, with_replication_factor(config, 1, 3).min_insync_replicas) == (1, minimum)


@pytest.mark.parametrize(("expected", "is_choice"), [([1], True), ([], False)])
def test_a_plan_that_leaves_the_replicas_is_a_choice_but_a_full_list_of_kafkas_tools_is_not(expected, is_choice):
    target = controller.PartitionTarget(topic_id=ID, replicas=[1], expected_replicas=expected)
    assert bool(before_moves(cluster(2), [target])) == is_choice


@pytest.mark.parametrize("is_altered", [False, True])
def test_a_minimum_of_three_holds_once_the_topic_has_grown(is_altered):
    asked = change([("min.insync.replicas", "3")], 1).config
    image = cluster(3, config={} if is_altered else asked)
    topic = plan_alter(image, v1.AlterTopicRequest(name="t", config=asked)).topic if is_altered else image.topics[ID]
    partitions = tuple(replace(one, replicas=(1, 2, 3), isr=(1, 2, 3)) for one in topic.partitions)
    grown = replace(topic, config=with_replication_factor(topic.config, 1, 3), partitions=partitions)
    assert next_command(replace(image, topics={ID: grown})).alter_topic_config.config.min_insync_replicas == 3
