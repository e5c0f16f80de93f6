"""Health problems while a partition is being reassigned."""

from dataclasses import replace

import pytest

from penstock.internal.v1 import metadata_pb2
from penstock.node.listeners.metrics.partition_counts import problem_counts
from penstock.node.network.api_messages import broker_message
from penstock.node.services.health.problems import HealthProblemAgeTracker, problems, unfinished, warnings
from penstock.raft.metadata.image import Address, PendingVoterChange
from penstock.v1 import common_pb2 as common
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long


def test_a_replica_on_its_way_is_no_problem_and_one_that_was_lost_is() -> None:
    world = World.with_nodes(4)
    world.create("t")
    world.reassign([2, 3, 4])
    assert problems(world.image, 1) == []
    world.alter_isr([1, 2])
    assert [problem.reason for problem in problems(world.image, 1)] == ["UNDER_REPLICATED"]


def test_stores_that_are_full_or_nearly_are_problems_while_the_node_lives() -> None:
    world = World.with_nodes(3)
    for node_id, state in (
        (1, common.STORE_STATE_OK),
        (2, common.STORE_STATE_NEARLY_FULL),
        (3, common.STORE_STATE_FULL),
    ):
        world.note_store(node_id, state)
    found = {problem.reason: problem for problem in problems(world.image, 1)}
    assert {reason: problem.metadata["node_id"] for reason, problem in found.items()} == {
        "STORE_NEARLY_FULL": "2",
        "STORE_FULL": "3",
    }
    world.fence(3)
    assert [problem.reason for problem in problems(world.image, 1)] == ["STORE_NEARLY_FULL", "BROKER_FENCED"]


def test_a_partition_says_why_its_replicas_are_not_in_sync() -> None:
    world = World.with_nodes(3)
    world.create("t")
    world.note_store(2)
    world.fence(3)
    found = problems(world.image, 1)[-1]
    assert found.reason == "UNDER_MIN_ISR"
    assert found.message.endswith("; [3] are fenced and get what they lack when they are back; [2] are full")


def test_a_partition_with_a_full_member_refuses_writes_unless_the_reserve_is_for_it():
    world, ages = World.with_nodes(3), HealthProblemAgeTracker()
    world.create("t")
    world.create("__t", internal=True)
    world.note_store(3, has_reserve=True)
    ages.observe(world.image, 1, 0)
    world.note_store(2, has_reserve=True)
    ages.observe(world.image, 1, 0)
    found = {one.metadata["topic"]: one for one in problems(world.image, 1) if "topic" in one.metadata}
    assert {name: one.reason for name, one in found.items()} == {"t": "UNDER_MIN_ISR", "__t": "UNDER_REPLICATED"}
    assert found["t"].message.endswith(
        "refuses writes: only brokers [1] are in sync and have room, the minimum is 2; [2, 3] are full"
    )
    assert "UNDER_MIN_ISR" in {one.reason for one in ages.summary}
    assert problem_counts(world.image, 1, is_controller=True) == {"UNDER_MIN_ISR": 1, "UNDER_REPLICATED": 1}
    world.create("single", (2,), minimum=1)
    assert problem_counts(world.image, 2, is_controller=False) == {"WITHOUT_ROOM": 1}


def test_a_node_that_drains_is_a_warning_until_it_has_stopped() -> None:
    world = World.with_nodes(3)
    world.do(drain_node=metadata_pb2.DrainNode(node_id=3, node_epoch=world.image.nodes[3].node_epoch))
    assert [(one.reason, one.metadata["node_id"]) for one in unfinished(world.image)] == [("BROKER_DRAINING", "3")]
    world.fence(3)
    assert unfinished(world.image) == []


def test_all_nodes_or_none_listen_for_kafkas_clients() -> None:
    image = World.with_nodes(3).image
    listening = {node_id: replace(node, kafka_address=Address("h", 1)) for node_id, node in image.nodes.items()}
    assert problems(replace(image, nodes=listening), 1) == []
    some = replace(image, nodes={**listening, 2: image.nodes[2]})
    assert [(problem.reason, "brokers [2]" in problem.message) for problem in problems(some, 1)] == [
        ("NO_KAFKA_LISTENER", True)
    ]


def test_listeners_that_are_open_are_a_warning_while_the_node_lives() -> None:
    world = World.with_nodes(3)
    opened = replace(world.image.nodes[2], open_listeners=("listen.client has no TLS", "listen.peer has no TLS"))
    world.image = replace(world.image, nodes={**world.image.nodes, 2: opened})
    assert problems(world.image, 1) == []
    [warning] = warnings(world.image)
    assert (warning.reason, warning.metadata["node_id"]) == ("OPEN_LISTENER", "2")
    assert warning.message.endswith("broker 2, and listen.client has no TLS, listen.peer has no TLS")
    world.fence(2)
    assert warnings(world.image) == []


def test_two_voters_are_a_problem_because_either_of_them_stops_the_cluster() -> None:
    image = World.with_nodes(4).image

    def reasons(voters: int) -> tuple[list[str], list[str]]:
        nodes = {node_id: replace(node, voter=node_id <= voters) for node_id, node in image.nodes.items()}
        found = replace(image, nodes=nodes)
        return [one.reason for one in problems(found, 1)], [one.reason for one in warnings(found)]

    assert {voters: reasons(voters) for voters in (1, 2, 3, 4)} == {
        1: ([], []),
        2: (["TWO_VOTERS"], []),
        3: ([], []),
        4: ([], ["EVEN_VOTERS"]),
    }


def test_what_was_begun_and_waits_for_somebody_is_a_warning() -> None:
    world = World.with_nodes(5)
    world.create("t")
    assert unfinished(world.image) == []
    world.reassign([2, 3, 5])
    assert unfinished(world.image) == []  # it goes on by itself
    world.fence(5)
    topic = world.topic()
    restored = replace(topic, config=replace(topic.config, restoring="nightly"))
    found = unfinished(replace(world.image, topics={topic.topic_id: restored}))
    assert [(one.reason, one.message) for one in found] == [
        ("RESTORE_UNFINISHED", "being restored from the backup 'nightly', and not complete: t"),
        ("MOVES_WAIT", "1 partition cannot move to broker 5: it is down"),
    ]


def test_nodes_of_different_versions_are_a_warning() -> None:
    image = World.with_nodes(3).image
    nodes = {node_id: replace(node, version="0.3.0") for node_id, node in image.nodes.items()}
    assert warnings(replace(image, nodes=nodes)) == []
    (warning,) = warnings(replace(image, nodes={**nodes, 2: replace(nodes[2], version="0.2.0")}))
    assert warning.reason == "MIXED_VERSIONS"
    assert warning.message == "the brokers run different versions: 0.3.0 on [1, 3], 0.2.0 on [2]"


def test_commits_are_shown_and_not_compared() -> None:
    image = World.with_nodes(3).image
    registered = {1: "0.4.0+0123abcd", 2: "0.4.0+4567cdef", 3: "0.4.0"}
    nodes = {node_id: replace(node, version=registered[node_id]) for node_id, node in image.nodes.items()}
    assert warnings(replace(image, nodes=nodes)) == []
    shown = [(broker.version, broker.commit) for broker in map(broker_message, nodes.values())]
    assert shown == [("0.4.0", "0123abcd"), ("0.4.0", "4567cdef"), ("0.4.0", "")]
    (warning,) = warnings(replace(image, nodes={**nodes, 2: replace(nodes[2], version="0.5.0+4567cdef")}))
    assert warning.message.endswith("0.4.0 on [1, 3], 0.5.0 on [2]")


def test_a_node_that_is_down_cannot_become_a_voter() -> None:
    world = World.with_nodes(4)
    assert unfinished(replace(world.image, voter_change=PendingVoterChange(4, voter=True))) == []
    world.fence(4)
    (warning,) = unfinished(replace(world.image, voter_change=PendingVoterChange(4, voter=True)))
    assert (warning.reason, warning.metadata["node_id"]) == ("VOTER_CHANGE_WAITS", "4")
