"""Internal topics survive the losses that the voters survive: when created, and when voters come and go."""

from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import replace
from itertools import combinations

import pytest

from penstock.internal.v1 import controller_pb2 as pb
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.controller import internal_replicas, topics
from penstock.node.services.health.problems import warnings
from penstock.node.settings.config import NodeLimits
from penstock.protocol.health_advice import advice_for_all
from penstock.raft.metadata.command import encode
from penstock.raft.metadata.image import OFFSETS_TOPIC, QUEUES_TOPIC, TRANSACTIONS_TOPIC, TopicInfo
from tests.node.cluster.controller.controller_driver import ControllerDriver, T
from tests.node.cluster.controller.test_placement import image_of
from tests.waiting import until

NAMES = (OFFSETS_TOPIC, QUEUES_TOPIC, TRANSACTIONS_TOPIC)


class Cluster(ControllerDriver):
    """A controller whose rounds the test makes itself."""

    async def found(self, voters: int, nodes: int) -> None:
        self.raft.voters = {node_id: f"node{node_id}:9092" for node_id in range(1, voters + 1)}
        self.raft.voter_journals = dict.fromkeys(self.raft.voters, b"")
        await self.rule(nodes)
        for name in NAMES:
            await self.controller.ensure_internal_topic(pb.EnsureInternalTopicRequest(name=name), T)

    def topics(self) -> list[TopicInfo]:
        return [self.view.image.topics[self.view.image.topic_ids[name]] for name in NAMES]

    def shapes(self) -> set[tuple[int, int]]:
        """Return the numbers of replicas, each with its min_insync_replicas."""
        return {(len(one.settled), t.config.min_insync_replicas) for t in self.topics() for one in t.partitions}

    def warned(self) -> list:
        return [one for one in warnings(self.view.image) if one.reason == "TOO_FEW_REPLICAS"]

    async def step(self) -> None:
        await self.controller._adapt_internal_topics()
        await self.controller._voters.take_step(T, self.raft.term)
        await self.controller._adapt_internal_topics()

    async def change_voter(self, node_id: int, *, voter: bool) -> None:
        await self.controller.change_voters(pb.ChangeVotersRequest(node_id=node_id, voter=voter), T)
        await self.step()
        await self.step()
        assert self.view.image.nodes[node_id].voter is voter

    async def move(self, *replicas: int) -> None:
        targets = [
            pb.PartitionTarget(topic_id=topic.topic_id, partition=one.partition, replicas=replicas)
            for topic in self.topics()
            for one in topic.partitions
        ]
        answer = await self.controller.reassign_partitions(pb.ReassignPartitionsRequest(targets=targets), T)
        assert not any(one.refusal for one in answer.changes)

    async def catch_up(self) -> None:
        """Let all replicas get in sync, and complete the moves."""
        epochs = [metadata.NodeEpoch(node_id=n, node_epoch=one.node_epoch) for n, one in self.view.image.nodes.items()]
        for topic in self.topics():
            for one in topic.partitions:
                where = {"topic_id": topic.topic_id, "partition": one.partition, "partition_epoch": one.partition_epoch}
                change = metadata.IsrChange(
                    **where, leader=one.leader, leader_epoch=one.leader_epoch, isr=one.replicas, node_epochs=epochs
                )
                self.raft.apply(encode(metadata.MetadataCommand(alter_isr=metadata.AlterIsr(changes=[change]))))
        await until(lambda: not any(one.target for topic in self.topics() for one in topic.partitions))
        await self.step()


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    made = Cluster(offsets_topic_partitions=4, transactions_topic_partitions=2, queues_topic_partitions=2)
    yield made
    await made.controller.stop()


@pytest.mark.parametrize(
    ("voters", "nodes", "shape"),
    [(1, 1, (1, 1)), (1, 4, (3, 2)), (3, 5, (3, 2)), (4, 5, (3, 2)), (5, 5, (5, 3)), (5, 7, (5, 3))],
)
async def test_a_new_topic_survives_what_the_voters_do(cluster: Cluster, voters, nodes, shape) -> None:
    await cluster.found(voters, nodes)
    assert (cluster.shapes(), cluster.warned()) == ({shape}, [])
    assert internal_replicas.next_command(cluster.view.image, cluster.raft.voters) is None


@pytest.mark.parametrize("down", [(), *combinations(range(1, 6), 2)])
def test_no_rack_gets_three_replicas_whichever_voters_are_down(down: tuple[int, ...]) -> None:
    image = image_of(dict(enumerate("aabbcaaa", 1)))
    image = replace(image, nodes={n: replace(one, fenced=n in down, voter=n <= 5) for n, one in image.nodes.items()})
    seed = topics.NewTopicRandomValues(b"", 0)
    topic = topics.plan_internal(image, OFFSETS_TOPIC, NodeLimits(), seed, range(1, 6)).topic
    for one in topic.partitions:
        assert sorted(Counter(image.nodes[node].rack for node in one.replicas).values()) == [1, 2, 2]
        assert len(one.isr) >= topic.config.min_insync_replicas == 3
    assert {node for one in topic.partitions for node in one.replicas} == set(range(1, 6 if down else 9))


async def test_voters_that_join_late_get_their_replicas(cluster: Cluster) -> None:
    await cluster.found(5, 3)
    assert cluster.shapes() == {(3, 3)}
    for node_id in (4, 5):
        await cluster.register(node_id)
        await cluster.step()
        assert (cluster.shapes(), cluster.warned()) == ({(node_id, 3)}, [])


async def test_the_topics_grow_with_the_voters_and_the_minimum_follows_when_all_are_in_sync(cluster: Cluster) -> None:
    await cluster.found(1, 1)
    shapes = []
    for node_id in (2, 3, 4, 5):
        await cluster.register(node_id)
        await cluster.change_voter(node_id, voter=True)
        moving = cluster.shapes()
        assert not cluster.warned()
        await cluster.catch_up()
        shapes.append((*moving, *cluster.shapes()))
    assert shapes == [((1, 1), (1, 1)), ((3, 1), (3, 2)), ((3, 2), (3, 2)), ((5, 2), (5, 3))]
    await cluster.change_voter(5, voter=False)
    assert cluster.shapes() == {(5, 2)}


async def test_fewer_replicas_stay_and_health_names_the_commands(cluster: Cluster) -> None:
    await cluster.found(5, 5)
    await cluster.move(1, 2, 3)
    await cluster.catch_up()
    assert cluster.shapes() == {(3, 2)}  # as a cluster of version 0.18 has them
    commands = (f"`penstock topic alter {name} --replication-factor 5 --wait`" for name in NAMES)
    assert advice_for_all(cluster.warned()).remedy == ", and ".join(commands)
    await cluster.move(1, 2, 3, 4, 5)
    await cluster.catch_up()
    assert (cluster.shapes(), cluster.warned()) == ({(5, 3)}, [])
