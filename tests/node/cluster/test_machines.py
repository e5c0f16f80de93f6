"""Several nodes on a machine: placement, plans, the metadata's rules, health, and downtime."""

from collections import Counter
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from penstock.client import InvalidRequestError, TopicPartition
from penstock.client.admin import move_plans
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller import topics
from penstock.node.cluster.controller.placement import TooFewNodesError, candidates, place
from penstock.node.cluster.node_admin import check_downtime, check_machine_downtime
from penstock.node.partitions.replicas import _view_of
from penstock.node.services.health.problems import HealthProblemAgeTracker, problems, warnings
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.topology import ClusterTopology
from penstock.raft.metadata.command import MACHINE_LEVEL
from penstock.raft.metadata.image import OFFSETS_TOPIC, MetadataImage
from penstock.raft.metadata.records import encode_image
from penstock.v1 import common_pb2 as common
from penstock.v1 import topic_service_pb2 as v1
from tests.node.cluster.controller.test_placement import image_of, with_topic
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long

PROPERTY = settings(max_examples=100, deadline=None)
Replicas = tuple[int, ...]


@st.composite
def clusters(draw: st.DrawFn) -> MetadataImage:
    """Nodes on machines in racks. Node 1 is well; others may be down, draining or full."""
    racks = {machine: draw(st.sampled_from("xyz")) for machine in ("a", "b", "c", "d", "")}
    names = draw(st.lists(st.sampled_from(list(racks)), min_size=3, max_size=10))
    image = image_of({node: racks[name] for node, name in enumerate(names, 1)})
    states = st.sampled_from(
        [{}, {}, {}, {"fenced": True}, {"draining": True}, {"store_state": common.STORE_STATE_FULL}]
    )
    nodes = {
        n: replace(node, machine=names[n - 1], **(draw(states) if n > 1 else {})) for n, node in image.nodes.items()
    }
    return replace(image, nodes=nodes)


def machines(image: MetadataImage, *nodes: int) -> set[str | int]:
    return {image.nodes[node].machine or node for node in nodes}


def loads(
    image: MetadataImage, placed: list[Replicas], *without: int
) -> tuple[list[move_plans.PartitionPlacement], move_plans.BrokerLoads]:
    partitions = [
        move_plans.PartitionPlacement(TopicPartition("t", at), one, one, at << 20) for at, one in enumerate(placed)
    ]
    racks = {n: rack for n, rack in candidates(image).items() if n not in without and not image.nodes[n].store_state}
    return partitions, move_plans.BrokerLoads.of(racks, partitions, ClusterTopology.of(image.nodes.values()))


def reasons(image: MetadataImage) -> list[str]:
    return [one.reason for one in problems(image, 1)]


@PROPERTY
@given(clusters(), st.integers(1, 4), st.integers(0, 99))
def test_new_replicas_never_share_a_machine_and_use_the_live_ones(image: MetadataImage, factor: int, seed: int) -> None:
    if factor > len(machines(image, *image.nodes)):
        with pytest.raises(TooFewNodesError):
            place(image, 1, factor, seed)
        return
    placed, live = place(image, 12, factor, seed), candidates(image)
    for replicas in placed:
        assert len(machines(image, *replicas)) == len(replicas) == factor
        assert len(live.keys() & replicas) == min(factor, len(machines(image, *live)))


def test_the_nodes_of_a_machine_that_is_down_get_their_share() -> None:
    image = image_of(dict.fromkeys(range(1, 25), ""))
    nodes = {n: replace(node, machine=f"m{n % 3}", fenced=n % 3 == 0) for n, node in image.nodes.items()}
    placed = place(replace(image, nodes=nodes), 960, 3, 0)
    assert all({node % 3 for node in replicas} == {0, 1, 2} for replicas in placed)
    held, led = Counter(node for replicas in placed for node in replicas), Counter(replicas[0] for replicas in placed)
    assert all(abs(held[node] - 120) <= 2 and abs(led[node] - 40) <= 2 for node in nodes), (held, led)


@PROPERTY
@given(clusters(), st.data())
def test_a_balance_mends_all_that_can_be_mended(image: MetadataImage, data: st.DataObject) -> None:
    replicas = st.lists(st.sampled_from(list(image.nodes)), min_size=1, max_size=3, unique=True).map(tuple)
    partitions, load = loads(image, data.draw(st.lists(replicas, min_size=1, max_size=10)))
    plan = move_plans.balanced(partitions, load, mend_spread=True)
    after = [plan.get(one.name, one.replicas) for one in partitions]
    for old, new in zip(partitions, after, strict=True):
        assert len(set(new)) == len(old.replicas)
        assert len(machines(image, *new)) == min(len(new), len(machines(image, *old.replicas, *load.racks)))
    assert "REPLICAS_SHARE_RACK" not in [one.reason for one in warnings(with_topic(image, after))]


@PROPERTY
@given(clusters(), st.integers(1, 3), st.sampled_from(["more", "node", "successor", "machine"]))
def test_no_plan_puts_two_replicas_on_a_machine(image: MetadataImage, factor: int, kind: str) -> None:
    placed = place(image, 8, min(factor, len(machines(image, *image.nodes))), 0)
    beside = [node for node in image.nodes if machines(image, node) == machines(image, 2)]
    leaving = {"more": [], "machine": beside}.get(kind, [2])
    partitions, load = loads(image, placed, *leaving)
    wanted = len(placed[0]) + (kind == "more")
    try:
        if kind == "more":
            plan = move_plans.with_replication_factor(partitions, wanted, load)
        elif kind == "successor":
            plan = move_plans.without_node(partitions, 2, load, successor=1)
        else:
            plan = move_plans.without_nodes(partitions, leaving, load)
    except InvalidRequestError:
        assert len(machines(image, *load.racks)) < wanted
        return
    for replicas in (plan.get(one.name, one.replicas) for one in partitions):
        assert len(machines(image, *replicas)) == len(replicas) == wanted
        assert set(leaving).isdisjoint(replicas)


def test_without_machines_racks_are_mended_only_on_request() -> None:
    image, placed = image_of(dict(enumerate("xxyy", 1))), [(1, 2), (3, 4)]
    assert not move_plans.balanced(*loads(image, placed), tolerance=1)
    assert len(move_plans.balanced(*loads(image, placed), tolerance=1, mend_spread=True)) == 2


def world_of(names: str = "abcabc", level: int = MACHINE_LEVEL) -> World:
    """A node for each letter, on that machine. The first of each machine votes."""
    world = World.with_nodes(0, level=level)
    world.machines = dict(enumerate(names, 1))
    world.observers = {node for node, name in world.machines.items() if names.index(name) + 1 != node}
    for node in world.machines:
        assert not world.register(node).refusal
    return world


def test_a_lower_factor_drops_a_replica_that_shares_its_machine() -> None:
    partitions, load = loads(world_of().image, [(1, 3, 4)])
    assert list(move_plans.with_replication_factor(partitions, 2, load).values()) == [(1, 3)]


def test_topics_count_machines() -> None:
    world = world_of("abab")

    def create(**fields: object) -> topics.TopicChangePlan:
        return topics.plan_create(world.image, v1.CreateTopicRequest(name="t", **fields), bytes(16), 0)

    internal = topics.plan_internal(world.image, OFFSETS_TOPIC, NodeLimits(), topics.NewTopicRandomValues(b"", 0), [1])
    assert topics.factor_of(create().topic) == topics.factor_of(internal.topic) == 2
    with pytest.raises(PenstockError, match="start all voters"):
        topics.plan_internal(world.image, OFFSETS_TOPIC, NodeLimits(), topics.NewTopicRandomValues(b"", 0), [1, 2, 9])
    with pytest.raises(PenstockError, match="number of machines, 2"):
        create(replication_factor=3)
    with pytest.raises(PenstockError, match="share machine 'a'"):
        create(assignments=[v1.ReplicaAssignment(replicas=[1, 3])])
    assert world.create("t", (1, 3)).refusal == pb.REFUSAL_STALE
    world.fence(2)
    world.fence(4)
    with pytest.raises(PenstockError, match="only 1 of 2 machines"):
        create(config=v1.TopicConfig(min_insync_replicas=2))


def test_both_ends_of_a_move_within_a_machine_count_as_one_copy() -> None:
    world = world_of()
    world.create("t")
    assert "share machine 'a'" in world.reassign([1, 2, 4]).detail
    assert not world.reassign([4, 2, 3]).refusal
    assert reasons(world.image) == []
    world.fence(3)
    world.alter_isr([1, 2, 4])
    assert _view_of(world.topic(), world.partition()).min_insync_replicas == 3
    assert "in sync only on [1, 4]" in check_downtime(world.image, 2, 1).objections[0]
    world.fence(2)
    view = _view_of(world.topic(), world.partition())
    assert (view.isr, view.elr, view.min_insync_replicas) == ({1, 4}, {2}, 3)
    assert "UNDER_MIN_ISR" in reasons(world.image)
    assert not world.reassign([]).refusal
    assert world.partition().copies([1, 4]) == 1
    world.register(2)
    world.alter_isr([1, 2, 4])
    assert not world.complete().refusal
    assert (world.partition().isr, world.partition().colocated) == ((1, 2), ())


def test_voters_are_not_added_beside_another() -> None:
    world = world_of()
    assert "has voter 1 already" in world.do(change_voters=pb.ChangeVoters(node_id=4, voter=True)).detail
    for voter in (False, True):  # turning back adds none
        assert not world.do(change_voters=pb.ChangeVoters(node_id=1, voter=voter)).refusal


def test_a_founding_voter_beside_another_is_reported_and_can_be_removed() -> None:
    """It votes in Raft whether or not it may register."""
    world = World.with_nodes(0)
    world.machines = dict(enumerate("aba", 1))
    assert not any(world.register(node).refusal for node in world.machines)
    assert "VOTERS_SHARE_MACHINE" in reasons(world.image)
    assert check_machine_downtime(world.image, "a", 1).objections
    assert not world.do(change_voters=pb.ChangeVoters(node_id=3, voter=False)).refusal


def test_a_machine_that_is_named_during_a_move_within_it_is_reported() -> None:
    world = World.with_nodes(4)
    world.create("t")
    assert not world.reassign([4, 2, 3]).refusal
    world.machines = dict(enumerate("abca", 1))
    for node in world.machines:
        world.register(node)
    assert "REPLICAS_SHARE_MACHINE" in reasons(world.image)


def test_a_node_that_changes_its_machine_stays_and_is_reported() -> None:
    world = world_of()
    world.create("t")
    assert not check_machine_downtime(world.image, "a", 1).objections
    world.machines[2] = "a"
    assert world.register(2).kept_places
    found, tracker = problems(world.image, 1), HealthProblemAgeTracker()
    tracker.observe(world.image, 1, 0)
    tracker.date(found, 5)
    assert [(one.reason, one.age_ms) for one in found] == [("VOTERS_SHARE_MACHINE", 5), ("REPLICAS_SHARE_MACHINE", 5)]
    assert not check_downtime(world.image, 1, 1).objections
    assert len(check_machine_downtime(world.image, "a", 1).objections) == 2
    targets = [1, 2], [1, 4, 3], [3, 2, 1], [1, 5, 3]
    assert [bool(world.reassign(target).refusal) for target in targets] == [True, True, False, False]


def test_racks_and_unnamed_machines_are_only_warnings() -> None:
    world = world_of()
    world.create("t", (1, 3), minimum=1)
    del world.machines[6]
    world.register(6)
    assert reasons(world.image) == []
    assert [one.reason for one in warnings(world.image)] == ["MACHINE_NOT_NAMED", "REPLICAS_SHARE_RACK"]


def test_below_its_feature_level_a_machine_leaves_no_trace() -> None:
    named = World.with_nodes(0, level=MACHINE_LEVEL - 1)
    named.machines = {1: "a", 2: "a", 3: "x" * 2000}
    for node in named.machines:
        named.register(node)
    assert encode_image(named.image) == encode_image(World.with_nodes(3, level=MACHINE_LEVEL - 1).image)
