"""Topics that are created before the third node has started end up inside the guarantee, whoever is the controller."""

import asyncio

import pytest

from penstock.client import Admin, NewRecord, Producer
from penstock.node.cluster.controller import default_replicas, topics
from penstock.node.services.health import problems
from penstock.raft.metadata import topic_rules
from penstock.storage import PartitionKey
from tests.mutation import SourceMutant
from tests.simulation.cluster.plan import Options
from tests.simulation.cluster.process import ClientProcess
from tests.simulation.cluster.world import World
from tests.waiting import until

pytestmark = pytest.mark.long

EARLY = ("orders", "mails")
CHOSEN = {"one": 1, "two": 2}
RECORDS = 20


class Operator(ClientProcess):
    """Creates topics on two nodes, starts the third, and kills the controller at moments that the seed chooses."""

    def __init__(self, world):
        super().__init__(world.workload._site("operator"))
        self.world = world

    def client(self, kind):
        client = kind(self.site.bootstrap)
        client._dependencies = self.dependencies()
        return client

    def topic(self, name):
        image = self.world.checks.image
        return image.topics[image.topic_ids[name]]

    def shape(self, name):
        topic = self.topic(name)
        return {len(one.replicas) for one in topic.partitions}, topic.config.min_insync_replicas

    def is_safe(self, name):
        return self.shape(name) == ({3}, 2) and all(len(one.isr) == 3 for one in self.topic(name).partitions)

    async def until(self, condition, what):
        try:
            await until(condition, timeout_s=40, every_s=0.01)
        except pytest.fail.Exception:  # It is no Exception, so the world would not notice it.
            raise AssertionError(what) from None

    async def work(self):
        await self.until(lambda: len(self.world.checks.image.nodes) == 2, "two nodes do not register")
        async with self.client(Admin) as admin, self.client(Producer) as producer:
            for name in EARLY:
                await admin.create_topic(name, 2)
                await producer.append(name, 0, [NewRecord(b"early")] * RECORDS)
            for name, factor in CHOSEN.items():
                await admin.create_topic(name, 2, factor)
            await admin.create_topic("lowered", 1)
            await admin.reassign_partitions((await admin.plan_replication_factor("lowered", 1)).replicas)
        self.world.start(self.world.machines[3])
        await self.until(lambda: len(self.world.checks.image.nodes) == 3, "the third node does not register")
        await self._fail_over()
        await self.until(lambda: all(map(self.is_safe, EARLY)), "an early topic stays outside the guarantee")
        await self.until(lambda: not problems.problems(self.world.checks.image, 1), "the cluster stays unhealthy")
        await asyncio.sleep(3)
        self._check()

    async def _fail_over(self):
        for _ in range(2):
            await asyncio.sleep(self.rng.choice((0.0, 0.5, 1.0)) + 0.5 * self.rng.random())
            await self.until(self.world.controller, "no controller is elected")
            lost = self.world.controller()
            self.world.lose(lost, silently=False)
            await asyncio.sleep(self.rng.random())
            self.world.start(lost)

    def _check(self):
        for name, factor in {**CHOSEN, "lowered": 1}.items():
            assert self.shape(name) == ({factor}, 1), f"topic {name} has not kept the factor that was chosen"
        for name in EARLY:
            assert not topic_rules.awaits_replicas(self.topic(name).config), f"topic {name} keeps its mark"
            key = PartitionKey(self.topic(name).topic_id, 0)
            ends = [
                one.broker.replicas.find(key).shell.log.state.log_end_offset for one in self.world.machines.values()
            ]
            assert ends == [RECORDS] * 3, f"the replicas of topic {name} end at {ends}"


class LateThirdNode(World):
    """Three voters, of which the operator starts the last. Health is judged after each step."""

    def __init__(self, seed):
        super().__init__(seed, (), options=Options(nodes=3, voters=3, producers=0, consumers=0))
        self.operator = Operator(self)

    def _run(self):
        for node_id in (1, 2):
            self.start(self.machines[node_id])
        self.operator.start()
        while not self.operator.done:
            self.scheduler.run_until(self.scheduler.now + 0.01)
            self._check_health()

    def _check_health(self):
        image = self.checks.image
        if not problems.problems(image, 1):
            unsafe = [name for name in EARLY if name in image.topic_ids and not self.operator.is_safe(name)]
            assert not unsafe, f"the cluster is healthy while {unsafe} are outside the guarantee"

    def _close(self):
        self.operator.loop.close()
        super()._close()


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(2, 12))])
def test_early_topics_get_three_replicas_and_chosen_factors_stay(seed):
    assert LateThirdNode(seed).run().failure is None


def in_some_world():
    for seed in range(3):
        test_early_topics_get_three_replicas_and_chosen_factors_stay(seed)


MUTANTS = {
    "no replica is added": SourceMutant(
        in_some_world, default_replicas, "next_command", "if may_grow and", "if False and"
    ),
    "a named factor grows": SourceMutant(
        in_some_world,
        topics,
        "plan_create",
        "(request.assignments or request.replication_factor)",
        "request.assignments",
    ),
    "a lowered factor grows": SourceMutant(in_some_world, default_replicas, "_chooses_fewer", "info is None", "True"),
    "the minimum stays": SourceMutant(
        in_some_world, topic_rules, "awaiting_replicas", "| {_AWAITS_REPLICAS}", "| {_AWAITS_REPLICAS, _CHOSEN}"
    ),
    "health ignores the lack": SourceMutant(
        in_some_world, problems, "partition_problem", " or lacks_replicas(topic, info, nodes)", ""
    ),
}


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
def test_each_mutant_is_noticed(name):
    MUTANTS[name].check()
