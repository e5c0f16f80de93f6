"""Elections and placements look at little of a large cluster, and decide as plain code does that looks at all."""

import random
from collections import Counter
from dataclasses import replace

import pytest

from benchmarks.metadata.metadata_steps import large_image
from penstock.node.cluster.controller import placement
from penstock.node.cluster.controller.election import PendingElectionTracker, _LeaderMove, _Pending, needs_leader
from penstock.protocol.topology import ClusterTopology
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.isr import is_full
from tests.raft.metadata.generated_images import images

pytestmark = pytest.mark.long


class PlainTracker(PendingElectionTracker):
    """Looks at every partition of every image."""

    def update(self, image: MetadataImage, now_ms: int) -> None:
        old, self._image, nodes = self._image, image, image.nodes
        infos = {(key, info.partition): info for key, topic in image.topics.items() for info in topic.partitions}
        self._follow_nodes(old.nodes, nodes, now_ms)
        moves, pending = self._moves(), {}
        for key, info in infos.items():
            move = moves.get(key)
            if (better := self._better_leader(key, info)) is None:
                move = None
            elif move is None or move.successor != better:
                move = _LeaderMove(better, now_ms)
            pending[key] = _Pending(needs_leader(info, nodes), move, *self._plan_from_elr(key, info, now_ms))
        self._pending = {key: one for key, one in pending.items() if one != _Pending()}


@pytest.mark.parametrize("seed", range(10))
def test_elections_are_those_of_a_look_at_everything(seed: int) -> None:
    tracker, plain = PendingElectionTracker(1500), PlainTracker(1500)
    for image in images(seed, 80):
        now_ms = 400 * image.version
        tracker.update(image, now_ms)
        plain.update(image, now_ms)
        assert tracker._pending == plain._pending
        assert (tracker.rest_ms(now_ms), tracker.due(now_ms)) == (plain.rest_ms(now_ms), plain.due(now_ms))


def test_only_the_partitions_of_a_changed_node_are_looked_at(monkeypatch: pytest.MonkeyPatch) -> None:
    image, tracker, seen = large_image(30, 20, 10, random.Random(0)), PendingElectionTracker(0), []
    tracker.update(image, 0)
    monkeypatch.setattr(tracker, "_look_at", lambda _key, info, _now_ms: seen.append(info))
    nodes = {**image.nodes, 1: replace(image.nodes[1], fenced=True), 2: replace(image.nodes[2], voter=True)}
    tracker.update(replace(image, nodes=nodes), 0)
    assert seen == [info for topic in image.topics.values() for info in topic.partitions if 1 in info.replicas]


class Counts(Counter[object]):
    def add(self, replicas: tuple[int, ...]) -> None:
        self.update([("leads", replicas[0]), *replicas, replicas[:2]])


def plain_place(image: MetadataImage, count: int, factor: int, seed: int, present: TopicInfo | None) -> list:
    """The rules of `placement`, with nothing kept between two choices."""
    topology, live = ClusterTopology.of(image.nodes.values()), list(placement.candidates(image))
    roomy = [node for node in live if not is_full(image.nodes, node)]
    live = roomy if factor <= topology.machine_count(roomy) else live
    topic, cluster, racks, placed = Counts(), Counts(), topology.racks, []
    for info in (info for one in image.topics.values() for info in one.partitions):
        cluster.add(info.replicas)
    for info in (known := present.partitions if present else ()):
        topic.add(info.replicas)
    for start in range(seed + len(known), seed + len(known) + count):
        order, absent = placement._rotated(live, start), placement._rotated(sorted(image.nodes.keys() - live), start)
        while topology.machine_count(order) < factor:
            used = Counter({topology.machines.get(node, node): racks[node] for node in order}.values())
            free = topology.on_other_machines(absent, order)
            order.append(min((used[racks[node]], topic[node], at, node) for at, node in enumerate(free))[-1])
        chosen = [min(order, key=lambda node: (topic["leads", node], cluster["leads", node], topic[node]))]
        while len(chosen) < factor:
            used, first = Counter(racks[node] for node in chosen), chosen[0]
            costs = {
                node: (used[racks[node]], topic[node], topic[first, node], cluster[node], cluster[first, node])
                for node in topology.on_other_machines(order, chosen)
            }
            chosen.append(min(costs, key=costs.__getitem__))
        placed.append(tuple(chosen))
        topic.add(placed[-1])
        cluster.add(placed[-1])
    return placed


@pytest.mark.parametrize("seed", range(10))
def test_placements_are_those_of_the_plain_rules(seed: int) -> None:
    rng = random.Random(seed)
    for image in images(seed):
        machines = ClusterTopology.of(image.nodes.values()).machine_count(image.nodes)
        present = rng.choice([None, *image.topics.values()])
        asked = (image, rng.randint(1, 25), rng.randint(1, machines), rng.getrandbits(32), present)
        if placement.candidates(image):
            assert placement.place(*asked) == plain_place(*asked)


def test_a_partition_changes_the_costs_of_its_own_nodes_only(monkeypatch: pytest.MonkeyPatch) -> None:
    asked, cost = [], placement._ReplicaPlacer._cost_as_follower
    monkeypatch.setattr(
        placement._ReplicaPlacer, "_cost_as_follower", lambda self, node: asked.append(node) or cost(self, node)
    )
    placement.place(large_image(50, 0, 0, random.Random(0)), 100, 3, 0)
    assert len(asked) == 50 + 100 * 3
