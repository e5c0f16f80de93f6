"""Groups whose members are real clients of every kind, on real nodes."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from typing import Any

import pytest

from penstock.client import Admin, TopicPartition
from penstock.client.local.cluster import DevCluster
from tests.cluster.reading import create_topic
from tests.garbage import LEAVES_SOCKETS_OPEN
from tests.kafka.groups.members import (
    KINDS,
    KafkaPython,
    Librdkafka,
    Member,
    RangePartitionAssignor,
    SelfAssigning,
    Share,
    confluent_kafka,
)
from tests.kafka.groups.members import kafka as kafka_python
from tests.waiting import poll_until, wait_until

PARTITIONS = 8
NOT_READY = {"COORDINATOR_NOT_AVAILABLE", "COORDINATOR_LOAD_IN_PROGRESS"}

pytestmark = [
    pytest.mark.long,
    LEAVES_SOCKETS_OPEN,
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]


def answer_of(ask: Callable[[], Any]) -> Any:
    """Return an administrator's result or error. Asks again while the coordinator is not ready."""

    def once() -> Any:
        (found,) = ask().values()
        error = found.exception()
        return found.result() if error is None else error.args[0]

    def is_final(answer: Any) -> bool:
        return not isinstance(answer, confluent_kafka.KafkaError) or answer.name() not in NOT_READY

    return wait_until(once, is_final, what="a coordinator that is ready")


async def shared(cluster: DevCluster, topic: str) -> Share:
    async with Admin(cluster.bootstrap) as admin:
        await create_topic(admin, topic, PARTITIONS)
    return Share(topic, PARTITIONS)


def produce(cluster: DevCluster, topic: str, values: range) -> None:
    """Produce each value to the partition of its number."""
    failures: list[object] = []
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    for value in values:
        producer.produce(
            topic, b"%d" % value, partition=value % PARTITIONS, on_delivery=lambda error, _: failures.append(error)
        )
    assert producer.flush(60) == 0
    assert not any(failures)


async def reads(members: Sequence[Member], values: int) -> None:
    """Wait until together they have read every value, at least once."""
    wanted = {b"%d" % value for value in range(values)}

    async def have_read() -> bool:
        for member in members:
            member.check()
        return wanted <= {value for member in members for value in list(member.read)}

    await poll_until(have_read)


async def test_members_of_every_protocol_share_a_group_that_grows_and_shrinks(kafka: DevCluster) -> None:
    share = await shared(kafka, "shared")
    produce(kafka, "shared", range(800))
    members: list[Member] = []
    with ExitStack() as running:
        for name, create in KINDS.items():
            members.append(create(name, "g-shared", share, kafka.bootstrap))
            running.enter_context(members[-1])
            share.settles(*members)
        while len(members) > 1:
            members.pop(0).__exit__()
            share.settles(*members)
    assert not share.conflicts


@pytest.mark.own_cluster
async def test_a_killed_coordinator_disturbs_no_member_and_loses_no_commit(kafka: DevCluster) -> None:
    share = await shared(kafka, "killed")
    produce(kafka, "killed", range(400))
    members = [KINDS[name](name, "g-killed", share, kafka.bootstrap) for name in KINDS]
    with ExitStack() as running:
        for member in members:
            running.enter_context(member)
        share.settles(*members)
        await reads(members, 400)
        async with Admin(kafka.bootstrap) as admin:
            before = await admin.describe_group("g-killed")
        assert before.coordinator is not None
        kafka.kill(before.coordinator)
        produce(kafka, "killed", range(400, 800))
        await reads(members, 800)
        kafka.start([before.coordinator])
        kafka.wait_serving([before.coordinator])
        async with Admin(kafka.bootstrap) as admin:
            assert (await admin.describe_group("g-killed")).generation == before.generation  # no rebalance
    async with Admin(kafka.bootstrap) as admin:
        committed = {row.partition: row.committed for row in (await admin.describe_group("g-killed")).partitions}
    assert {one.offset for one in committed.values() if one is not None} == {800 // PARTITIONS}
    assert len(committed) == PARTITIONS


async def test_a_restarted_static_member_takes_its_partitions_back_and_moves_no_others(kafka: DevCluster) -> None:
    share = await shared(kafka, "static")
    for protocol in ({"partition.assignment.strategy": "range"}, {"group.protocol": "consumer"}):
        group = f"g-static-{len(protocol)}-{next(iter(protocol))}"

        def member(name: str, group: str = group, protocol: dict[str, str] = protocol) -> Member:
            settings = {"group.instance.id": name[0], **protocol}
            return Librdkafka(name, group, share, kafka.bootstrap, **settings)

        with member("a1") as first, member("b1") as other:
            share.settles(first, other)
            had = share.of("a1")
            first.__exit__()
            share.changes.clear()
            with member("a2") as second:
                share.settles(second, other)
                assert share.of("a2") == had
                assert "b1" not in share.changes


@pytest.mark.parametrize("in_rebalance", [False, True])
async def test_a_cooperative_kafka_python_member_that_was_removed_joins_again(
    kafka: DevCluster, in_rebalance: bool
) -> None:
    """It goes on naming its former partitions. In a rebalance it also keeps them."""
    topic = f"removed-{in_rebalance}"
    share = await shared(kafka, topic)
    produce(kafka, topic, range(80))
    admin = kafka_python.KafkaAdminClient(bootstrap_servers=kafka.bootstrap)
    with closing(admin), KafkaPython("a", f"g-{topic}", share, kafka.bootstrap) as member:
        await reads([member], 80)
        former = member.member_id

        def remove(consumer: Any) -> None:
            member.before_poll = lambda _: None
            if in_rebalance:
                consumer._coordinator._disable_heartbeat()  # so that its JoinGroup is the first to hear of it
                consumer._coordinator.request_rejoin()
            admin.remove_group_members(member.group, [kafka_python.admin.MemberToRemove(member_id=former)])

        async def is_back() -> bool:
            member.check()
            return member.member_id != former

        member.before_poll = remove
        await poll_until(is_back)
        share.settles(member)
        produce(kafka, topic, range(80, 160))
        await reads([member], 160)


async def test_commits_are_the_same_for_clients_of_both_kinds(kafka: DevCluster) -> None:
    await shared(kafka, "commits")
    produce(kafka, "commits", range(80))
    partitions = [confluent_kafka.TopicPartition("commits", index, index) for index in range(PARTITIONS)]
    consumer = confluent_kafka.Consumer({"bootstrap.servers": kafka.bootstrap, "group.id": "g-both", "log_level": 0})
    consumer.commit(offsets=partitions, asynchronous=False)
    async with Admin(kafka.bootstrap) as admin:
        rows = (await admin.describe_group("g-both")).partitions
        assert [row.committed.offset for row in rows if row.committed is not None] == list(range(PARTITIONS))
        await admin.alter_offsets("g-both", {TopicPartition("commits", index): 9 for index in range(PARTITIONS)})
    assert [found.offset for found in consumer.committed(partitions, 60)] == [9] * PARTITIONS
    consumer.close()


async def test_offsets_may_be_set_beyond_the_end_and_consumers_then_begin_as_their_policy_says(
    kafka: DevCluster,
) -> None:
    await shared(kafka, "beyond")
    produce(kafka, "beyond", range(8))
    place = confluent_kafka.TopicPartition("beyond", 0, 1_000)
    settings = {"bootstrap.servers": kafka.bootstrap, "group.id": "g-beyond", "log_level": 0}
    consumer = confluent_kafka.Consumer({**settings, "auto.offset.reset": "earliest"})
    consumer.commit(offsets=[place], asynchronous=False)
    async with Admin(kafka.bootstrap) as admin:
        assert {row.partition: row.lag for row in (await admin.describe_group("g-beyond")).partitions}[0] == 0
    consumer.assign([confluent_kafka.TopicPartition("beyond", 0, confluent_kafka.OFFSET_STORED)])
    while (message := consumer.poll(1)) is None:
        pass
    assert (message.error(), message.offset()) == (None, 0)
    consumer.close()


@pytest.fixture
def confluent_admin(kafka_of_its_own: DevCluster, capfd: pytest.CaptureFixture[str]) -> Iterator[Any]:
    """Closed in this thread. Nothing is captured, so that the reason shows if the library ends the process.

    Its cluster has seen no restart, after which leaders move back. librdkafka's administrator keeps asking a
    node that is no longer the coordinator, and crashes if it asks that node for offsets.
    """
    settings = {"bootstrap.servers": kafka_of_its_own.bootstrap, "log_level": 0}
    with capfd.disabled(), confluent_kafka.admin.AdminClient(settings) as admin:
        yield admin


async def test_kafkas_administrators_list_describe_move_and_delete_groups(
    kafka_of_its_own: DevCluster, confluent_admin: Any
) -> None:
    kafka, admin = kafka_of_its_own, confluent_admin
    share = await shared(kafka, "listed")
    produce(kafka, "listed", range(80))
    one, other = (KINDS[kind](kind[0], "g-listed", share, kafka.bootstrap) for kind in ("penstock", "newer"))
    with one, other:
        share.settles(one, other)
        described = answer_of(lambda: admin.describe_consumer_groups(["g-listed"]))
        members = {
            member.client_id: {partition.partition for partition in member.assignment.topic_partitions}
            for member in described.members
        }
        assert members == {"p": share.of("p"), "n": share.of("n")}
        refused = answer_of(lambda: admin.delete_consumer_groups(["g-listed"]))
        assert refused.code() == confluent_kafka.KafkaError.NON_EMPTY_GROUP
    assert "g-listed" in {group.group_id for group in admin.list_consumer_groups().result().valid}
    moved = confluent_kafka.ConsumerGroupTopicPartitions("g-listed", [confluent_kafka.TopicPartition("listed", 0, 3)])
    answer_of(lambda: admin.alter_consumer_group_offsets([moved]))
    every = confluent_kafka.ConsumerGroupTopicPartitions("g-listed")
    found = answer_of(lambda: admin.list_consumer_group_offsets([every]))
    assert {one.partition: one.offset for one in found.topic_partitions}[0] == 3
    assert answer_of(lambda: admin.delete_consumer_groups(["g-listed"])) is None
    assert "g-listed" not in {group.group_id for group in admin.list_consumer_groups().result().valid}


@pytest.mark.own_cluster
async def test_members_that_assign_by_themselves_agree_without_the_server(kafka: DevCluster) -> None:
    share = await shared(kafka, "opaque")
    produce(kafka, "opaque", range(80))
    strategy = {"partition_assignment_strategy": [SelfAssigning]}
    members = [KafkaPython(name, "g-opaque", share, kafka.bootstrap, **strategy) for name in ("a", "b")]
    with members[0], members[1]:
        share.settles(*members)
        await reads(members, 80)
        async with Admin(kafka.bootstrap) as admin:
            coordinator = (await admin.describe_group("g-opaque")).coordinator
        assert coordinator is not None
        changes = len(share.changes)
        kafka.kill(coordinator)
        produce(kafka, "opaque", range(80, 160))
        await reads(members, 160)
        assert len(share.changes) == changes  # the next coordinator goes on with the stored generation
        kafka.start([coordinator])
        kafka.wait_serving([coordinator])


async def test_rule_21_a_group_changes_to_its_own_assignor_one_process_at_a_time(kafka: DevCluster) -> None:
    share = await shared(kafka, "rolling")
    produce(kafka, "rolling", range(80))

    def member(name: str, *assignors: type) -> Member:
        return KafkaPython(name, "g-rolling", share, kafka.bootstrap, partition_assignment_strategy=assignors)

    with ExitStack() as running:
        old = running.enter_context(member("old", RangePartitionAssignor))
        both = running.enter_context(member("both", SelfAssigning, RangePartitionAssignor))
        share.settles(old, both)
        old.__exit__()
        new = running.enter_context(member("new", SelfAssigning))
        share.settles(both, new)
        await reads([old, both, new], 80)


async def test_a_group_is_listed_with_the_type_that_kafka_gives_it(kafka: DevCluster) -> None:
    share = await shared(kafka, "typed")
    types, admin = confluent_kafka.ConsumerGroupType, confluent_kafka.admin.AdminClient
    with admin({"bootstrap.servers": kafka.bootstrap, "log_level": 0}) as client:

        async def is_listed(group: str, only: Any) -> bool:
            listed = client.list_consumer_groups(types={only}).result().valid
            return (group, only) in {(one.group_id, one.type) for one in listed}

        for protocol, expected in (("classic", types.CLASSIC), ("consumer", types.CONSUMER)):
            group = f"g-typed-{protocol}"
            with Librdkafka("a", group, share, kafka.bootstrap, **{"group.protocol": protocol}) as member:
                share.settles(member)
                await poll_until(lambda group=group, expected=expected: is_listed(group, expected))
        await poll_until(lambda: is_listed("g-typed-classic", types.CLASSIC))
