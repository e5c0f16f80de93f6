"""The commands that move partitions, while others change a simulated cluster: they succeed only if their goal holds."""

import asyncio
import contextlib
import io
import json
from dataclasses import replace
from unittest import mock

import pytest

from penstock.cli.common import move_goals
from penstock.cli.nodes import broker, cluster
from penstock.cli.settings import Format, Settings
from penstock.cli.topics import reassign, topic
from penstock.client import Admin, InvalidRequestError, PenstockError, Producer, TopicPartition, UnknownTopicError
from penstock.client.admin import reassignments
from penstock.node.cluster import partition_admin
from penstock.protocol.reasons import Reason
from tests.mutation import SourceMutant
from tests.simulation.cluster.plan import Options
from tests.simulation.damage.plan import in_small
from tests.simulation.damage.world import DamageWorld
from tests.simulation.finishing import Script, failure_of
from tests.simulation.test_followers import opened
from tests.waiting import until

pytestmark = pytest.mark.long

A = TopicPartition("a", 0)


class Operator:
    """Runs commands with one client, and changes the cluster with another."""

    def __init__(self, s, own, other):
        self.s, self.own, self.other = s, own, other
        self.said, self.result = io.StringIO(), None

    async def run(self, command, *arguments, **options):
        """Return the exit code. `result` then has the JSON, and `said` the standard error."""
        out = io.StringIO()
        with mock.patch(f"{command.__module__}.ask", lambda _, once: once):
            once = command(Settings(format=Format.JSON, yes=True), *arguments, **options)
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(self.said):
            async with asyncio.timeout(120):
                code = await once(self.own)
        self.result = json.loads(out.getvalue())
        return code

    def around(self, method, *, before=None, after=None, times=1):
        """Have somebody else act around the next calls of this method that the command makes, or all for -1."""
        real, calls = getattr(self.own, method), []

        async def call(*arguments, **options):
            calls.append(method)
            if len(calls) == times:
                delattr(self.own, method)
            if before:
                await before()
            result = await real(*arguments, **options)
            if after:
                await after()
            return result

        setattr(self.own, method, call)

    async def create(self, name, *replicas):
        await self.other.create_topic(name, assignments=replicas, config={"min_insync_replicas": 1})

    async def recreate(self, name, *replicas):
        await self.other.delete_topic(name)
        await self.create(name, *replicas)

    async def on(self, node):
        topics = (await self.other.describe_cluster()).topics
        return {one.name for one in topics if any(node in partition.replicas for partition in one.partitions)}

    async def replicas(self, name):
        return [one.target or one.replicas for one in (await self.other.describe_topic(name)).partitions]

    async def kill(self, node):
        self.s.world.lose(self.s.world.machines[node], silently=False)

    async def start(self, node):
        self.s.world.start(self.s.world.machines[node])

    async def says(self, text):
        await until(lambda: text in self.said.getvalue(), timeout_s=60, every_s=0.1)


async def a_plan_is_applied_only_to_what_it_was_made_from(o):
    for name in "abc":
        await o.create(name, [4, 1])
    plan = await o.own.plan_replicas({TopicPartition(name, 0): [2, 1] for name in "abc"})
    await o.other.reassign_partitions({A: [4, 1, 3]})
    await o.recreate("b", [4, 1])
    await o.own.describe_cluster()
    for validate_only in (True, False):
        reasons = [one.error and one.error.reason for one in await o.own.apply_plan(plan, validate_only=validate_only)]
        assert reasons == [Reason.PARTITION_CHANGED, Reason.UNKNOWN_TOPIC, None]
    assert [await o.replicas(name) for name in "abc"] == [[(4, 1, 3)], [(4, 1)], [(2, 1)]]
    (result,) = await o.own.apply_plan(replace(plan, moves=(replace(plan.moves[1], topic_id_hex=""),)))
    assert result.error is None


async def a_drain_outlasts_topics_that_come_and_go(o):
    async def at_the_question():
        await o.other.delete_topic("b")
        await o.create("new", [4, 2])

    async def after_the_plan():
        await o.other.reassign_partitions({A: [4, 1, 2]})
        await o.recreate("c", [3, 4])

    for name in "abc":
        await o.create(name, [4, 1])
    o.around("retire_broker", before=at_the_question)
    o.around("apply_plan", before=after_the_plan)
    o.around("list_reassignments", before=lambda: o.create("late", [4]))
    assert await o.run(broker.drain, 4, wait=True) == 0
    assert await o.on(4) == set()
    assert await o.replicas("a") == [(3, 1, 2)]
    moves = {one["topic"]: one["from"] for one in o.result["moves"] if one["topic"] in {"a", "b", "c", "new", "late"}}
    assert (moves, o.result["complete"]) == ({"a": [4, 1, 2], "c": [3, 4], "new": [4, 2], "late": [4]}, True)


async def a_drain_waits_for_earlier_moves_and_says_why(o):
    await o.create("a", [4])
    await o.kill(4)
    assert await o.run(broker.replace, 4, 3) == 0
    assert await o.run(broker.drain, 4) == 0
    assert (o.result["moves"], o.result["complete"]) == ([], False)
    drain = asyncio.create_task(o.run(broker.drain, 4, wait=True))
    await o.says("partition 0 of 'a' has no leader to copy from: only nodes [4] have all its records")
    await o.start(4)
    assert await drain == 0
    assert await o.on(4) == set()


async def an_undrain_ends_a_drain(o):
    async def change_of_mind():
        await o.other.undrain_broker(4)
        await o.create("new", [4])

    await o.create("a", [4, 1])
    o.around("apply_plan", after=change_of_mind)
    with pytest.raises(InvalidRequestError, match="node 4 still has partitions, and was undrained"):
        await o.run(broker.drain, 4, wait=True)
    assert await o.on(4) == {"new"}
    await o.own.retire_broker(4)
    with pytest.raises(InvalidRequestError, match="node 4 can take no partitions: it is draining"):
        await o.run(broker.add, 4)


async def a_drain_ends_when_no_node_is_left_for_a_new_topic(o):
    await o.create("a", [4, 1])
    o.around("apply_plan", after=lambda: o.create("everywhere", [1, 2, 3, 4]))
    with pytest.raises(InvalidRequestError, match="'everywhere' needs another live node"):
        await o.run(broker.drain, 4, wait=True)


async def a_removal_outlasts_topics_that_come_and_go(o):
    await o.create("a", [4, 1])
    await o.create("b", [4, 1])
    o.around("apply_plan", before=lambda: o.other.delete_topic("b"))
    removal = asyncio.create_task(o.run(broker.decommission, 4))
    await o.says("stop it now")
    o.around("retire_broker", before=lambda: o.create("last", [1, 4]))
    await o.kill(4)
    assert await removal == 0
    assert [one.node_id for one in await o.own.list_brokers()] == [1, 2, 3]


async def a_balance_includes_new_topics(o):
    await o.create("a", *[[1]] * 4)
    o.around("apply_plan", before=lambda: o.create("b", *[[1]] * 16))
    assert await o.run(broker.add, 4, wait=True) == 0
    assert ((await o.own.plan_balance()).moves, await o.own.list_reassignments()) == ((), [])
    assert "b" in await o.on(4)


async def commands_end_while_topics_come_and_go_all_the_time(o):
    await o.create("a", *[[1]] * 8)
    await o.create("brief", [1])
    o.around("apply_plan", before=lambda: o.recreate("brief", *[[2]] * 12), times=-1)
    assert await o.run(cluster.balance, wait=True) == 0
    assert "the cluster keeps changing" in o.said.getvalue()
    assert o.result["complete"]
    assert "a" in await o.on(4)
    assert await o.run(broker.drain, 4, wait=True) == 0
    assert await o.on(4) == set()
    await o.other.undrain_broker(4)
    with mock.patch.object(move_goals, "MAX_PLANS", 3), pytest.raises(PenstockError, match="after 3 plans"):
        await o.run(broker.replace, 2, 3, wait=True)


async def a_drain_sees_a_topic_that_comes_with_its_last_plan(o):
    assert await o.run(broker.drain, 4, wait=True) == 0
    o.around("apply_plan", before=lambda: o.create("late", [4]))
    assert await o.run(broker.drain, 4, wait=True) == 0
    assert await o.on(4) == set()


async def a_balance_does_not_wait_for_the_stuck_move_of_another_command(o):
    await o.create("a", [4])
    await o.kill(4)
    await o.other.reassign_partitions({A: [1]})
    assert await o.run(cluster.balance, wait=True) == 0
    assert "were begun earlier, and make no progress" in o.said.getvalue()


async def a_wait_names_a_dead_target(o):
    await o.create("a", [1])
    o.around("apply_plan", before=lambda: o.kill(4))
    move = asyncio.create_task(o.run(reassign.reassign, name="a", to="4", wait=True))
    await o.says("1 move waits for node 4, which is down")
    await o.start(4)
    assert await move == 0
    assert await o.replicas("a") == [(4,)]


async def a_wait_names_a_dead_future_voter(o):
    o.around("add_voter", after=lambda: o.kill(4))
    change = asyncio.create_task(o.run(cluster.add_voter, 4, wait=True))
    await o.says("node 4 is down: start it")
    await o.start(4)
    assert await change == 0
    assert len(o.result["voters"]) == 4


async def a_cancelled_move_is_no_success_and_stays_cancelled(o):
    await o.create("a", [4])
    await o.kill(4)
    o.around("apply_plan", after=lambda: o.other.reassign_partitions({A: None}))
    assert await o.run(reassign.reassign, name="a", to="1,2", wait=True) == 1
    assert (o.result["errors"]["a-0"]["reason"], o.result["complete"]) == ("PARTITION_CHANGED", False)
    assert await o.replicas("a") == [(4,)]


async def a_replication_factor_reaches_new_partitions_but_no_new_topic(o):
    await o.create("a", [1])
    o.around("apply_plan", before=lambda: o.other.add_partitions("a", 2))
    assert await o.run(topic.alter, name="a", replication_factor=2, wait=True) == 0
    assert [len(one) for one in await o.replicas("a")] == [2, 2]
    o.around("apply_plan", before=lambda: o.recreate("a", [1]))
    with pytest.raises(UnknownTopicError, match="deleted meanwhile"):
        await o.run(topic.alter, name="a", replication_factor=3, wait=True)
    assert await o.replicas("a") == [(1,)]


async def moves_are_listed_while_their_topic_is_deleted(o):
    await o.create("a", [4])
    await o.kill(4)
    await o.own.reassign_partitions({A: [1]})
    o.around("describe_cluster", after=lambda: o.other.delete_topic("a"))
    assert [one.topic for one in await o.own.list_reassignments()] == ["a"]


SCENES = [
    a_plan_is_applied_only_to_what_it_was_made_from,
    a_drain_outlasts_topics_that_come_and_go,
    a_drain_waits_for_earlier_moves_and_says_why,
    an_undrain_ends_a_drain,
    a_drain_ends_when_no_node_is_left_for_a_new_topic,
    a_removal_outlasts_topics_that_come_and_go,
    a_balance_includes_new_topics,
    commands_end_while_topics_come_and_go_all_the_time,
    a_drain_sees_a_topic_that_comes_with_its_last_plan,
    a_balance_does_not_wait_for_the_stuck_move_of_another_command,
    a_wait_names_a_dead_target,
    a_wait_names_a_dead_future_voter,
    a_cancelled_move_is_no_success_and_stays_cancelled,
    a_replication_factor_reaches_new_partitions_but_no_new_topic,
    moves_are_listed_while_their_topic_is_deleted,
]


@pytest.mark.parametrize("scene", SCENES)
def test_rule_123_a_command_succeeds_only_if_its_goal_holds(scene):
    async def steps(s):
        async with opened(s, Admin) as own, opened(s, Admin) as other:
            await scene(Operator(s, own, other))

    assert failure_of(steps) is None


class DamagedWorld(DamageWorld):
    """Has real stores, follows a script, and has no invariants."""

    def __init__(self, steps, folder):
        options = Options(nodes=4, voters=3, producers=0, consumers=0, replica_lag_max_ms=1_200, tail_cache_bytes=1)
        super().__init__(4, (), options=options, folder=folder)
        self.script = Script(self, steps)
        self._clients.append(self.script)
        for name, looks in vars(self.checks).items():
            if name.startswith("_on_"):
                looks.clear()

    def _run(self):
        for machine in self.machines.values():
            self.start(machine)
        self.script.start()
        while not self.script.done:
            self.scheduler.run_until(self.scheduler.now + 0.1)


async def the_only_intact_replica(o, producer):
    """Nodes 1 and 2 have the same damaged end, which node 3 has missed: a limit of rule 76."""
    await o.other.create_topic("orders", assignments=[[1, 2, 3]], config={"min_insync_replicas": 3})
    await producer.send("orders", b"committed")
    await producer.flush()
    await o.other.retire_broker(3)
    o.s.world.faults._shared_tail(None, 0.5)
    await producer.send("orders", b"damaged")
    await asyncio.sleep(1)
    drain = asyncio.create_task(o.run(broker.drain, 3, wait=True))
    await o.says("node 3 may have the only intact replica of partition 0 of 'orders'")
    await o.other.undrain_broker(3)
    assert await drain == 0
    assert await o.on(3) == set()


async def the_throttle(o, producer):
    await o.create("a", [1])
    for _ in range(30):
        await producer.send("a", bytes(100_000))
        await producer.flush()
    await o.other.set_copy_throttle(1_000)
    move = asyncio.create_task(o.run(reassign.reassign, name="a", to="4", wait=True))
    await o.says("throttle: 1000 bytes a second from each node")
    await o.other.set_copy_throttle(0)
    assert await move == 0


@pytest.mark.parametrize("scene", [the_only_intact_replica, the_throttle])
def test_a_wait_names_its_cause_and_ends_with_the_remedy(scene, tmp_path):
    async def steps(s):
        async with opened(s, Admin) as own, opened(s, Admin) as other, opened(s, Producer, linger_ms=0) as producer:
            await scene(Operator(s, own, other), producer)

    with in_small(4):
        assert DamagedWorld(steps, tmp_path).run().failure is None


def mutant(scene, *edit):
    return SourceMutant(lambda: test_rule_123_a_command_succeeds_only_if_its_goal_holds(scene), *edit)


MUTANTS = {
    "any replicas will do": mutant(
        a_plan_is_applied_only_to_what_it_was_made_from, partition_admin, "targets", "=one.expected_replicas", "=()"
    ),
    "any topic of that name will do": mutant(
        a_plan_is_applied_only_to_what_it_was_made_from,
        reassignments,
        "apply_plan",
        "bytes.fromhex(move.topic_id_hex) or topic_ids[move.topic]",
        "(await caller.topic_ids([move.topic]))[move.topic]",
    ),
    "one plan is enough": mutant(
        a_drain_outlasts_topics_that_come_and_go, move_goals.GoalPursuit, "run", "self.goal.enough_plans", "1"
    ),
    "an empty plan is enough": mutant(
        a_drain_sees_a_topic_that_comes_with_its_last_plan,
        move_goals.GoalPursuit,
        "_is_settled",
        "self._concerned(after) <= self._concerned(before)",
        "True",
    ),
}


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
def test_each_mutant_is_noticed_by_its_test(name):
    MUTANTS[name].check()
