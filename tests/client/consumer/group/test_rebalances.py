"""What follows from changes of the member's partitions: what is committed, told and released, in which order."""

import asyncio
from collections.abc import AsyncIterator, Mapping

import pytest

from penstock.client.consumer.fetcher import ConsumerFetcher
from penstock.client.consumer.group import rebalances
from penstock.client.consumer.group.commit_queue import Offsets, OnSettled
from penstock.client.consumer.group.member import GroupMemberCore
from penstock.client.consumer.group.options import GroupConfig
from penstock.client.consumer.group.rebalances import (
    RebalanceHandler,
    RebalanceHandlerDependencies,
    StartPositionResolver,
)
from penstock.client.consumer.listener import RebalanceListener
from penstock.client.consumer.options import ConsumerConfig
from penstock.client.network.connection import parse_bootstrap
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.session import ClientSession
from penstock.client.records import TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2 as pb
from tests.client.consumer.group.talk import assignment, joined, partition
from tests.client.reference_server import Cluster
from tests.waiting import until

P0, P1 = partition(0), partition(1)


class Noted:
    """Commits that succeed, once the gate is open."""

    def __init__(self) -> None:
        self.made: list[dict[TopicPartition, int]] = []
        self.gate = asyncio.Event()
        self.gate.set()

    def add(self, offsets: Offsets, on_settled: OnSettled) -> None:
        self._note(offsets)
        on_settled({})

    async def commit(self, offsets: Offsets, *, is_automatic: bool = False) -> dict[TopicPartition, PenstockError]:
        await self.gate.wait()
        self._note(offsets)
        return {}

    def drop(self, partitions: object, why: PenstockError) -> None: ...

    def _note(self, offsets: Offsets) -> None:
        if offsets:
            self.made.append({partition: point.offset for partition, point in offsets.items()})


class Slow:
    """A drainer that is done when it is told to be."""

    def __init__(self, done: Mapping[TopicPartition, int]) -> None:
        self.done = done
        self.begun = asyncio.Event()
        self.finish = asyncio.Event()

    async def drain(self, partitions: tuple[TopicPartition, ...]) -> Mapping[TopicPartition, int]:
        self.begun.set()
        await self.finish.wait()
        return self.done

    def lost(self, partitions: tuple[TopicPartition, ...]) -> None: ...


class Bench:
    """A member to which the test is the coordinator. Its topic has three partitions."""

    def __init__(self, cluster: Cluster) -> None:
        self.topic_id = cluster.create("orders", 3).topic_id
        self.session = ClientSession(parse_bootstrap(cluster.bootstrap()), None, ClientDependencies())
        config, client = GroupConfig(group="g", topics="orders"), ConsumerConfig()
        self.core = GroupMemberCore(config, lambda: "m", 0)
        self.fetcher = ConsumerFetcher(client, self.session, deletions_are_normal=True)
        self.commits = Noted()
        starting = StartPositionResolver(config, client, self.session)
        self.dependencies = RebalanceHandlerDependencies(self.core, self.fetcher, self.commits, starting)  # type: ignore[arg-type]  # what it needs
        self.rebalances = RebalanceHandler(self.dependencies, self.session, self, auto_commit=True)
        self.core.open(0)
        self.core.received(joined(), 0)

    def changed(self) -> None:
        for change in self.core.take_changes():
            self.rebalances.apply(change)

    def assign(self, generation: int, read: dict[int, int], revoked: tuple[int, ...] = ()) -> None:
        response = assignment(generation, read, revoked)
        for assigned in response.assignment.partitions:
            assigned.topic_id = self.topic_id
        for given_up in response.assignment.revoked:
            given_up.topic_id = self.topic_id
        self.core.received(response, 0)
        self.changed()

    async def begin(self, *partitions: int) -> None:
        self.assign(1, dict.fromkeys(partitions, 1))
        await until(lambda: len(self.fetcher.cursors) == len(partitions))

    def hand_out(self, offset: int, *, asked: bool = True) -> None:
        self.dependencies.positions.hand_out(P0, offset, 0)
        if asked:
            self.dependencies.positions.ask()

    @property
    def held(self) -> set[TopicPartition]:
        return {hold.partition for hold in self.core.holds}

    async def close(self) -> None:
        await self.rebalances.close()
        await self.fetcher.close()
        await self.session.close()


@pytest.fixture
async def bench(cluster: Cluster) -> AsyncIterator[Bench]:
    made = Bench(cluster)
    made.session.start()
    yield made
    await made.close()


async def test_of_what_is_drained_nothing_is_committed_but_what_the_drainer_has_done(bench: Bench) -> None:
    """Also when process() is over, and the consumer commits by itself again, before the partition is released."""
    await bench.begin(0, 1)
    drainer = Slow({P0: 5})
    bench.rebalances.drainer, bench.rebalances.auto_commit = drainer, False
    bench.hand_out(100)
    bench.commits.gate.clear()
    bench.assign(2, {1: 1}, revoked=(0,))
    await drainer.begun.wait()
    bench.rebalances.drainer, bench.rebalances.auto_commit = None, True
    positions = bench.dependencies.positions
    assert positions.asked_past() == positions.handed_out() == {}
    drainer.finish.set()
    bench.commits.gate.set()
    await until(lambda: bench.held == {P1})
    assert bench.commits.made == [{P0: 5}]


async def test_where_there_is_a_drainer_too_the_listener_is_called_by_who_asks_for_records(bench: Bench) -> None:
    """So never twice at the same time, and in order; the release waits for it."""
    bench.rebalances.listener = RebalanceListener()
    await bench.begin(0)
    assigned = bench.rebalances.next_change()
    assert assigned is not None
    await bench.rebalances.finish(assigned)
    drainer = Slow({P0: 5})
    bench.rebalances.drainer = drainer
    bench.assign(2, {}, revoked=(0,))
    assert not bench.rebalances.is_pending
    drainer.finish.set()
    await until(lambda: bench.rebalances.is_pending)
    assert bench.commits.made == [{P0: 5}]
    told = bench.rebalances.next_change()
    assert told is not None
    bench.rebalances.put_back(told)  # interrupted
    assert bench.held == {P0}
    told = bench.rebalances.next_change()
    assert told is not None
    assert (told.kind, [hold.partition for hold in told.holds]) == ("revoked", [P0])
    await bench.rebalances.finish(told)
    assert bench.held == set()


@pytest.mark.parametrize("drained", [True, False])
async def test_who_did_not_hear_of_an_assignment_does_not_hear_of_its_end(bench: Bench, drained: bool) -> None:
    bench.rebalances.listener = RebalanceListener()
    await bench.begin(0)
    drainer = Slow({})
    bench.rebalances.drainer = drainer if drained else None
    bench.commits.gate.clear()
    bench.assign(2, {}, revoked=(0,))
    assert bench.rebalances.next_change() is None  # it is being given up
    drainer.finish.set()
    bench.commits.gate.set()
    await until(lambda: bench.held == set())
    assert bench.rebalances.next_change() is None


async def test_an_error_of_what_is_revoked_is_told_only_where_it_stays_after_all(bench: Bench) -> None:
    await bench.begin(0, 1)
    cursors, errors = bench.fetcher.cursors, bench.fetcher.errors
    bench.fetcher.stop(cursors[P0], PenstockError(Reason.INTERNAL, "nothing is committed, and start is 'error'"))
    bench.hand_out(7, asked=False)  # in hand: the release waits for the application
    bench.assign(2, {1: 1}, revoked=(0,))
    assert not errors
    bench.assign(3, {0: 1, 1: 1})
    assert (cursors[P0].stopped, cursors[P0].position) == (True, 7)
    assert len(errors) == 1


async def test_a_partition_without_a_leader_keeps_no_other_from_beginning(bench: Bench, cluster: Cluster) -> None:
    cluster.topics["orders"].partitions[1].ClearField("leader")
    cluster.touch()
    bench.assign(1, {0: 1, 1: 1, 2: 1})
    await until(lambda: len(bench.fetcher.cursors) == 2)
    assert set(bench.fetcher.cursors) == {P0, partition(2)}
    cluster.lead("orders", 1, min(cluster.brokers))
    await until(lambda: P1 in bench.fetcher.cursors)


async def test_only_what_the_last_poll_gave_is_in_hand_and_waits_for_the_next(bench: Bench) -> None:
    """Records of two partitions may come with two polls. The second poll says that those of the first are done."""
    await bench.begin(0, 1)
    positions = bench.dependencies.positions
    bench.hand_out(10)  # and the next poll
    positions.hand_out(P1, 10, 0)
    bench.assign(2, {}, revoked=(0, 1))
    await until(lambda: bench.held == {P1})
    assert bench.commits.made == [{P0: 10}]  # so the next owner repeats nothing
    positions.ask()
    bench.rebalances.asked()
    await until(lambda: bench.held == set())
    assert bench.commits.made == [{P0: 10}, {P1: 10}]


async def test_rule_31_what_is_being_committed_is_read_from_where_the_commit_ends(
    bench: Bench, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The member has lost its partitions by its own clock, and gets them again while its transaction is committed."""
    asked: list[pb.FetchOffsetsRequest] = []
    decided = asyncio.Event()

    async def fetch(_: object, request: pb.FetchOffsetsRequest, __: object) -> pb.FetchOffsetsResponse:
        asked.append(request)
        await decided.wait()
        committed = pb.CommittedOffset(offset=500)
        offsets = [
            pb.GroupOffset(topic_id=p.topic_id, partition=p.partition, committed=committed) for p in request.partitions
        ]
        return pb.FetchOffsetsResponse(offsets=offsets)

    monkeypatch.setattr(rebalances, "fetch_offsets", fetch)
    response = assignment(1, {0: 1, 1: 1})
    for assigned in response.assignment.partitions:
        assigned.topic_id, assigned.committed.offset = cluster.topics["orders"].topic_id, 300
        assigned.is_committing = assigned.partition == 0
    bench.core.received(response, 0)
    bench.changed()
    await until(lambda: P1 in bench.fetcher.cursors and bool(asked))  # P1 does not wait
    assert bench.fetcher.cursors[P1].position == 300
    assert [(request.settled, [p.partition for p in request.partitions]) for request in asked] == [(True, [0])]
    assert P0 not in bench.fetcher.cursors
    decided.set()
    await until(lambda: P0 in bench.fetcher.cursors)
    assert bench.fetcher.cursors[P0].position == 500


async def test_a_topic_made_anew_is_read_on_while_the_deleted_one_is_given_up(bench: Bench, cluster: Cluster) -> None:
    """What is done and committed in the deleted topic says nothing of the new one, which has its name."""
    await bench.begin(0, 1)
    drainer = Slow({P0: 5, P1: 7})
    bench.rebalances.drainer, bench.rebalances.auto_commit = drainer, False
    bench.assign(2, {}, revoked=(0, 1))
    await drainer.begun.wait()
    del cluster.topics["orders"]
    topic_id = cluster.create("orders", 3).topic_id
    anew = assignment(3, {0: 3}, revoked=(1,))
    anew.assignment.partitions[0].topic_id, anew.assignment.revoked[0].topic_id = topic_id, bench.topic_id
    bench.core.received(anew, 0)
    bench.changed()
    await until(lambda: P0 in bench.fetcher.cursors)
    drainer.finish.set()
    await until(lambda: bench.held == {P0})
    assert bench.commits.made == [{P1: 7}]
    assert bench.fetcher.cursors[P0].topic_id == topic_id
    assert bench.dependencies.positions.position(P0) == 0
