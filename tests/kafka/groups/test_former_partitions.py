"""Commits that name a partition which has moved to another member, request by request at a real node."""

import itertools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import Producer

from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.groups.consumer_protocol import (
    assigned_partitions,
    write_assignment,
    write_subscription,
)
from penstock.testing import LocalBroker
from tests.kafka.access.raw_client import RawClient
from tests.waiting import wait_until

pytestmark = pytest.mark.long
OK, AGAIN = ErrorCode.NONE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
NAMES = (f"moved-{number}" for number in itertools.count())


@pytest.fixture(scope="module")
def broker() -> Iterator[LocalBroker]:
    with closing(LocalBroker().start()) as started:
        yield started


class Member:
    """A member of the group that has the topic's name."""

    def __init__(self, client: RawClient, topic: str, letter: str) -> None:
        self.call, self.topic, self.number = client.call, topic, 0
        self.group = topic
        self.id = f"{letter}-00000000-0000-0000-0000-000000000000"
        self.partitions: set[int] = set()

    def join(self, assignor: str = "range") -> int:
        protocols = [(assignor, write_subscription([self.topic], {}))]
        fields = {"group_id": self.group, "member_id": self.id, "protocol_type": "consumer", "protocols": protocols}
        joined = wait_until(
            lambda: self.call("JoinGroup", session_timeout_ms=60_000, rebalance_timeout_ms=60_000, **fields),
            lambda answer: answer.error_code == OK,
        )
        self.number = joined.generation_id
        return len(joined.members)

    def sync(self, assignments: list | tuple = ()) -> None:
        fields = {"group_id": self.group, "member_id": self.id, "generation_id": self.number}
        synced = self.call("SyncGroup", assignments=assignments, **fields)
        self.partitions = {index for _, index in assigned_partitions(bytes(synced.assignment))}

    def reconcile(self) -> set[int]:
        """Do what the coordinator asks for, and return the partitions."""
        beat = self.call("Heartbeat", group_id=self.group, member_id=self.id, generation_id=self.number)
        if beat.error_code != OK:
            self.join()
            self.sync()
        return self.partitions

    def commit(self, offsets: dict[int, int]) -> list[int]:
        topics = [(self.topic, bytes(16), [(*one, -1, "") for one in offsets.items()])]
        fields = {"group_id": self.group, "member_id": self.id, "generation_id_or_member_epoch": self.number}
        return [one.error_code for one in self.call("OffsetCommit", 9, topics=topics, **fields).topics[0].partitions]

    def commit_in_transaction(self, offsets: dict[int, int], *, aborts: bool = False) -> list[int]:
        """Commit the transaction if all offsets are accepted, else abort it."""
        name = {"transactional_id": self.topic + self.id}
        started = wait_until(
            lambda: self.call("InitProducerId", 4, transaction_timeout_ms=60_000, **name),
            lambda answer: answer.error_code == OK,
        )
        producer = name | {"producer_id": started.producer_id, "producer_epoch": started.producer_epoch}
        member = {"group_id": self.group, "member_id": self.id, "generation_id_or_member_epoch": self.number}
        topics = [(self.topic, bytes(16), [(*one, -1, "") for one in offsets.items()])]

        def stage() -> list[int]:
            answer = self.call("TxnOffsetCommit", 5, topics=topics, **producer, **member)
            return [one.error_code for one in answer.topics[0].partitions]

        codes = wait_until(stage, lambda codes: not {AGAIN, ErrorCode.CONCURRENT_TRANSACTIONS}.intersection(codes))
        assert self.call("EndTxn", 5, committed=not (aborts or any(codes)), **producer).error_code == OK
        return codes

    def committed(self) -> dict[int, int]:
        def fetch() -> list:
            topics = [(self.topic, [0, 1])]
            return self.call("OffsetFetch", 7, group_id=self.group, topics=topics, require_stable=True).topics[0][1]

        found = wait_until(fetch, lambda partitions: not any(one.error_code for one in partitions))
        return {one.partition_index: one.committed_offset for one in found}


class MemberOfKip848(Member):
    def reconcile(self) -> set[int]:
        topic_id = self.call("Metadata", topics=[(bytes(16), self.topic)]).topics[0].topic_id
        answer = self.call(
            "ConsumerGroupHeartbeat",
            group_id=self.group,
            member_id=self.id,
            member_epoch=self.number,
            rebalance_timeout_ms=-1 if self.number else 60_000,
            subscribed_topic_names=[self.topic],
            server_assignor="range",
            topic_partitions=[(topic_id, sorted(self.partitions))],
        )
        if answer.error_code == OK:
            self.number = answer.member_epoch
            if answer.assignment is not None:
                self.partitions = {index for _, indexes in answer.assignment.topic_partitions for index in indexes}
        return self.partitions


def create(broker: LocalBroker, client: RawClient, topic: str) -> None:
    """Create a topic with 100 records in each of two partitions."""
    assert client.call("CreateTopics", topics=[(topic, 2, 1, [], [])], timeout_ms=30_000).topics[0].error_code == OK
    producer = Producer({"bootstrap.servers": broker.bootstrap, "log_level": 0})
    for number in range(200):
        producer.produce(topic, b"x", partition=number % 2)
    assert producer.flush(60) == 0


@pytest.fixture
def clients(broker: LocalBroker) -> Iterator[list[RawClient]]:
    with ExitStack() as stack:
        yield [stack.enter_context(RawClient(int(broker.bootstrap.rpartition(":")[2]))) for _ in range(2)]


@pytest.fixture(params=[Member, MemberOfKip848])
def members(request: pytest.FixtureRequest, broker: LocalBroker, clients: list[RawClient]) -> list[Member]:
    """Two members. The first has joined, and has both partitions."""
    topic = next(NAMES)
    create(broker, clients[0], topic)
    found = [request.param(client, topic, letter) for client, letter in zip(clients, "ab", strict=True)]
    for member in found if request.param is MemberOfKip848 else ():
        member.id = member.id[0]
    wait_until(found[0].reconcile, lambda partitions: partitions == {0, 1})
    return found


def move(former: Member, owner: Member) -> None:
    """Let partition 1 go to the second member."""
    with ThreadPoolExecutor(1) as thread:
        joining = thread.submit(wait_until, owner.reconcile, lambda partitions: partitions == {1})
        wait_until(lambda: former.reconcile() and joining.done())
    assert (former.reconcile(), joining.result()) == ({0}, {1})


def test_rule_20_a_member_that_commits_all_its_offsets_keeps_its_place_and_the_owners_offset(members: list) -> None:
    former, owner = members
    assert former.commit({0: 10, 1: 10}) == [OK, OK]
    move(former, owner)
    assert former.commit({0: 11, 1: 12}) == [OK, OK]  # its last work, of which the owner knows nothing yet
    assert former.committed() == {0: 11, 1: 12}
    for owners_offset in (50, 5):
        assert owner.commit({1: owners_offset}) == [OK]
        assert former.commit({0: 20, 1: 12}) == [OK, OK]
        assert former.committed() == {0: 20, 1: owners_offset}
    assert former.commit({0: 21, 1: 30}) == [OK, OK]
    assert former.committed() == {0: 21, 1: 5}
    assert owner.commit({1: 31}) == [OK]
    assert former.commit({1: 30}) == former.commit({1: -1}) == [OK]
    assert (former.committed(), former.reconcile()) == ({0: 21, 1: 31}, {0})


def test_rule_20_a_transaction_may_repeat_a_former_offset_but_commits_no_work_on_it(members: list) -> None:
    former, owner = members
    assert former.commit_in_transaction({0: 10, 1: 10}) == [OK, OK]
    move(former, owner)
    assert former.commit_in_transaction({0: 11, 1: 20}) == [OK, ErrorCode.ILLEGAL_GENERATION]
    assert owner.commit_in_transaction({1: 20}) == [OK]
    for worked_until in (15, 20, 25):
        assert former.commit_in_transaction({0: 11, 1: worked_until}) == [OK, ErrorCode.ILLEGAL_GENERATION]
    assert former.committed() == {0: 10, 1: 20}
    assert former.commit_in_transaction({0: 12, 1: 10}) == [OK, OK]
    assert former.committed() == {0: 12, 1: 20}


def test_rule_20_an_offset_of_a_deleted_topic_is_not_stored_for_the_next_of_its_name(
    broker: LocalBroker, clients: list[RawClient], members: list
) -> None:
    former, owner = members
    assert former.commit({1: 40}) == [OK]
    move(former, owner)
    clients[0].call("DeleteTopics", 5, topic_names=[former.topic], timeout_ms=30_000)
    create(broker, clients[0], former.topic)
    assert former.commit({1: 40}) != [OK]
    assert former.committed()[1] == -1


def test_rule_20_a_former_owner_replaces_no_offset_of_the_owner_where_the_members_assign(
    broker: LocalBroker, clients: list[RawClient]
) -> None:
    topic = next(NAMES)
    create(broker, clients[0], topic)
    former, owner = (Member(client, topic, letter) for client, letter in zip(clients, "ab", strict=True))
    assignments = [(one.id, write_assignment({topic: [index]})) for index, one in enumerate((former, owner))]
    former.join("own")
    former.sync([(former.id, write_assignment({topic: [0, 1]}))])
    as_member = [(topic, former.id, former.number, None)]  # as franz-go asks
    assert former.call("OffsetFetch", 9, groups=as_member).groups[0].error_code == OK
    assert former.commit({1: 10}) == former.commit_in_transaction({1: 30}, aborts=True) == [OK]
    with ThreadPoolExecutor(1) as thread:
        joining = thread.submit(owner.join, "own")
        wait_until(lambda: former.join("own") == 2)
    assert joining.result() == 0
    former.sync(assignments)
    owner.sync()
    assert (former.commit({1: 12}), former.committed()[1]) == ([OK], 12)
    assert (owner.commit({1: 50}), former.commit({0: 30})) == ([OK], [OK])
    assert former.commit({1: 10, 0: 20}) == [OK, OK]
    assert former.commit({1: 80, 0: 21}) == [OK, OK]
    assert former.commit_in_transaction({1: 12, 0: 22}) == [OK, OK]
    for worked_until in (30, 80):
        assert former.commit_in_transaction({1: worked_until, 0: 23}) == [ErrorCode.ILLEGAL_GENERATION, OK]
    assert former.committed() == {0: 22, 1: 50}
    assert owner.commit_in_transaction({0: 15}) == [ErrorCode.ILLEGAL_GENERATION], "it has never had this partition"


def test_a_member_may_take_back_the_offset_of_a_partition_that_nobody_reads(
    broker: LocalBroker, clients: list[RawClient], members: list
) -> None:
    member, other = members[0], next(NAMES)
    create(broker, clients[0], other)
    member.group, member.topic = member.topic, other
    earlier = Member(clients[1], other, "b")
    earlier.group, earlier.id, earlier.number = member.group, "", -1
    assert earlier.commit_in_transaction({0: 50}) == [OK]
    assert member.committed()[0] == 50
    assert (member.commit({0: 10}), member.committed()[0]) == ([OK], 10)


def test_a_change_of_a_topics_settings_does_not_make_it_another_topic(members: list) -> None:
    former, owner = members
    changes = [(2, former.topic, [("retention.ms", 0, "86400000")])]
    assert former.call("IncrementalAlterConfigs", resources=changes).responses[0].error_code == OK
    move(former, owner)
    assert (former.commit({1: 12}), former.committed()[1]) == ([OK], 12)


def test_a_consumer_of_kip_848_that_has_not_joined_commits_with_its_id(
    broker: LocalBroker, clients: list[RawClient]
) -> None:
    consumer = MemberOfKip848(clients[0], next(NAMES), "a")
    create(broker, clients[0], consumer.topic)
    consumer.id, consumer.number = "a", -1
    assert wait_until(lambda: consumer.commit({0: 10}), lambda codes: codes != [AGAIN]) == [OK]
    assert consumer.committed() == {0: 10, 1: -1}
