"""What holds a membership together, without a coordinator: the test says what that would."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import pytest

from penstock.client import RebalanceListener
from penstock.client.consumer.fetcher import ConsumerFetcher
from penstock.client.consumer.group.options import GroupConfig
from penstock.client.consumer.group.reader import ConsumerGroupReader
from penstock.client.consumer.group.rebalances import StartPosition
from penstock.client.consumer.options import ConsumerConfig
from penstock.client.errors import BufferFullError, CommitFailedError, InvalidRequestError, make_error
from penstock.client.network.connection import parse_bootstrap
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.heartbeat_thread import HeartbeatSnapshot
from penstock.client.network.session import ClientSession
from penstock.client.producer.transaction_outcomes import ProducerIdAndEpoch
from penstock.client.records import CommitPoint
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2 as pb
from tests.client.consumer.group.talk import assignment, joined, partition
from tests.client.reference_server import Cluster
from tests.waiting import until


class Told:
    """A watchdog that notes what it is told."""

    def __init__(self, *_: object) -> None:
        self.acknowledged_ms = 0
        self.beats: list[HeartbeatSnapshot] = []

    def alive(self, beat: HeartbeatSnapshot) -> None:
        self.beats.append(beat)

    def close(self) -> None: ...


class Silent:
    """A Join stream to a coordinator that takes everything and says nothing."""

    def __init__(self) -> None:
        self.written: list[str | None] = []

    async def write(self, request: pb.JoinRequest) -> None:
        self.written.append(request.WhichOneof("request"))

    async def done_writing(self) -> None: ...

    def cancel(self) -> None: ...

    def add_done_callback(self, _: object) -> None: ...

    def __aiter__(self) -> Silent:
        return self

    async def __anext__(self) -> pb.JoinResponse:
        never: asyncio.Future[pb.JoinResponse] = asyncio.get_running_loop().create_future()
        return await never


@pytest.fixture
async def reader(cluster: Cluster) -> AsyncIterator[ConsumerGroupReader]:
    dependencies = replace(ClientDependencies(), watchdog=Told)  # type: ignore[arg-type]  # what is asked of one
    session = ClientSession(parse_bootstrap(cluster.bootstrap()), None, dependencies)
    client = ConsumerConfig()
    fetcher = ConsumerFetcher(client, session, deletions_are_normal=True)
    yield ConsumerGroupReader(GroupConfig(group="g", topics="orders"), client, dependencies, session, fetcher)
    await fetcher.close()
    await session.close()


async def test_the_threads_heartbeats_go_where_the_stream_leads_whatever_other_calls_came_to(
    reader: ConsumerGroupReader,
) -> None:
    """A commit that fails has the coordinator looked for again, and a handler may block the loop meanwhile."""
    core, stream, coordinator = reader._core, reader._stream, reader._coordinator
    stream.address = "node-1:9000"
    coordinator.known = stream.address
    core.open(reader.now_ms())
    core.received(joined(), reader.now_ms())
    coordinator.failed("node-1:9000", make_error(Reason.NOT_ENOUGH_REPLICAS, "of __offsets"))
    ticking = asyncio.create_task(reader._tick())
    await asyncio.sleep(0)
    ticking.cancel()
    watchdog: Any = reader._watchdog
    assert [beat.address for beat in watchdog.beats] == ["node-1:9000"]


async def test_the_threads_heartbeats_go_on_while_the_member_is_between_streams(reader):
    core, reader._stream.address = reader._core, "node-1:9000"
    for step in (
        core.open,
        lambda now_ms: core.received(joined(), now_ms),
        lambda now_ms: core.ended(None, now_ms),
        core.open,
        lambda _: core.leave("closed", returning=False),
    ):
        step(reader.now_ms())
        reader._beat(reader.now_ms())
    assert [beat.address for beat in reader._watchdog.beats] == ["", *["node-1:9000"] * 3, ""]


async def test_who_asks_again_at_once_does_not_wait_for_ever_on_the_stream_on_which_it_has_left(
    reader: ConsumerGroupReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.client.consumer.group.coordinator.END_TIMEOUT_S", 0.01)
    core, call = reader._core, Silent()
    serving = asyncio.create_task(reader._stream._serve(call))
    await until(lambda: call.written == ["start"])
    core.received(joined(), reader.now_ms())
    core.asked(reader.now_ms() + core.config.max_poll_interval_ms)  # the application has blocked the loop for so long
    assert core.wants_stream
    reader._stream.poke()
    await serving
    assert call.written == ["start", "leave"]


async def test_who_was_fenced_is_told_whenever_it_asks(reader: ConsumerGroupReader) -> None:
    core, errors = reader._core, reader._fetcher.errors
    core.open(reader.now_ms())
    core.ended(make_error(Reason.INSTANCE_FENCED, "another process has joined"), reader.now_ms())
    reader.changed()
    for _ in range(2):
        reader.ask()
        assert [error.reason for error in errors] == [Reason.INSTANCE_FENCED]
        errors.clear()


@pytest.mark.parametrize("at", [-1, 1 << 63, None, 1.5, "7", CommitPoint(1, 1 << 31), CommitPoint(1, None, "\ud800")])
async def test_what_no_commit_can_carry_is_refused_at_once(reader: ConsumerGroupReader, at: Any) -> None:
    """In the task that commits it would end the membership."""
    with pytest.raises(InvalidRequestError):
        await reader.commit({partition(0): at})
    with pytest.raises(InvalidRequestError):
        reader.commit_soon({partition(0): at}, None)


async def test_a_commit_beyond_the_limit_changes_nothing_and_those_of_a_rebalance_are_taken(
    reader: ConsumerGroupReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.client.consumer.group.commit_queue.MAX_WAITING", 1)
    positions, place = reader.positions, partition(0)
    positions.add_partition(place, 0)
    positions.hand_out(place, 7, 1)
    reader.commit_soon(None, None)
    positions.hand_out(place, 9, 1)
    positions.ask()
    with pytest.raises(BufferFullError):
        reader.commit_soon(None, None)
    assert positions.asked_past() == {place: CommitPoint(9, 1)}
    releasing = asyncio.create_task(reader._commits.commit(positions.asked_past()))
    await asyncio.sleep(0)
    assert not releasing.done()
    releasing.cancel()


async def test_where_the_log_was_cut_what_is_committed_goes_back_too(
    reader: ConsumerGroupReader, cluster: Cluster
) -> None:
    """Else whoever has the partition next would skip what was written there since."""
    cluster.create("orders")
    await reader._session.metadata.topic("orders", 30_000)
    fetcher, orders = reader._fetcher, partition(0)
    fetcher._config = replace(fetcher._config, on_divergence="continue")
    cursor = fetcher.add_partition(orders, 100)
    reader.positions.add_partition(orders, 100)
    fetcher._diverged(cursor, PenstockError(Reason.DIVERGED, "it was cut", {"end_offset": "40"}))
    assert cursor.position == 40
    assert reader.positions.asked_past() == {orders: CommitPoint(40)}


async def granted(reader: ConsumerGroupReader, cluster: Cluster, *partitions: int) -> None:
    """Let the reader be a member that has these partitions, at offset 10, and does not commit by itself."""
    cluster.create("orders", 3)
    await reader._session.metadata.topic("orders", 30_000)
    reader.rebalances.auto_commit = False
    reader._core.open(reader.now_ms())
    reader._core.received(joined(), reader.now_ms())
    reader._core.received(assignment(1, dict.fromkeys(partitions, 1)), reader.now_ms())
    reader._core.take_changes()
    reader.rebalances._begin({hold: StartPosition(10) for hold in reader._core.holds})


async def test_records_of_a_partition_that_was_lost_are_in_no_transaction_that_commits(
    reader: ConsumerGroupReader, cluster: Cluster
) -> None:
    """Another member reads them again. After the abort all others come again, too."""
    await granted(reader, cluster, 0, 1)
    staged = reader.staged_offsets
    reader.positions.hand_out(partition(0), 15, 1)
    reader.positions.hand_out(partition(1), 12, 1)
    assert staged.to_stage(None) == {partition(0): CommitPoint(15, 1), partition(1): CommitPoint(12, 1)}
    reader._core.received(assignment(2, {0: 1}), reader.now_ms())
    reader.changed()
    for offsets in (None, {partition(0): 15}):
        with pytest.raises(CommitFailedError, match="orders-1"):
            staged.to_stage(offsets)
    staged.go_back()
    assert reader._fetcher.cursors[partition(0)].position == 10
    assert staged.to_stage(None) == {}


async def test_an_abort_never_goes_back_behind_what_another_member_has_committed_meanwhile(
    reader: ConsumerGroupReader, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The answer to a commit comes after the partition was lost, read on by another member, and given back."""

    async def commit(*_: object) -> dict[object, PenstockError]:
        return {}

    monkeypatch.setattr(reader._commits, "commit", commit)
    await granted(reader, cluster, 0)
    staged = reader.staged_offsets
    reader.positions.hand_out(partition(0), 12, 1)
    await staged.stage(staged.to_stage(None), ProducerIdAndEpoch(7, 0))
    reader._core.received(assignment(2, {}), reader.now_ms())
    reader.changed()
    reader._core.received(assignment(3, {0: 3}), reader.now_ms())
    reader._core.take_changes()
    reader.rebalances._begin({hold: StartPosition(15) for hold in reader._core.holds})
    staged.committed()
    reader.positions.hand_out(partition(0), 17, 1)
    staged.go_back()
    assert reader._fetcher.cursors[partition(0)].position == 15


async def test_a_partition_that_is_given_up_is_not_read_again_after_an_abort(
    reader: ConsumerGroupReader, cluster: Cluster
) -> None:
    await granted(reader, cluster, 0, 1)
    reader.positions.hand_out(partition(1), 12, 1)
    reader._core.received(assignment(2, {0: 1}, revoked=(1,)), reader.now_ms())
    reader.changed()
    reader.staged_offsets.go_back()
    assert list(reader._fetcher.cursors) == [partition(0)]
    assert reader.positions.position(partition(1)) == 10


async def test_who_commits_by_itself_is_in_no_transaction(reader: ConsumerGroupReader) -> None:
    with pytest.raises(InvalidRequestError, match="auto_commit=False"):
        reader.staged_offsets.check()


async def test_an_offset_of_a_deleted_topic_is_not_committed_in_the_one_that_has_its_name_now(
    reader: ConsumerGroupReader, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The application commits what it has done whenever it likes, and hears nothing of the new topic until then."""
    made: list[object] = []

    async def commit(offsets: object) -> dict[object, PenstockError]:
        made.append(offsets)
        return {}

    monkeypatch.setattr(reader._commits, "commit", commit)
    await granted(reader, cluster, 0)
    orders = partition(0)
    reader.positions.hand_out(orders, 15, 1)
    anew = assignment(2, {0: 2})
    anew.assignment.partitions[0].topic_id = b"n" * 16
    reader._core.received(anew, reader.now_ms())
    reader.changed()
    reader.rebalances._begin({hold: StartPosition(0) for hold in reader._core.holds})
    for _ in range(2):
        with pytest.raises(CommitFailedError, match="orders-0"):
            await reader.commit({orders: 15})
        reader.ask()
    assert not made
    reader.positions.hand_out(orders, 3, 0)
    await reader.commit({orders: 3})
    assert made == [{orders: CommitPoint(3)}]


async def test_a_listener_hears_of_a_loss_before_a_revocation_that_waits(
    reader: ConsumerGroupReader, cluster: Cluster
) -> None:
    """A commit in `on_revoked` would succeed, and seem to include the lost partition."""
    await granted(reader, cluster, 0, 1)
    reader.rebalances.listener = RebalanceListener()
    for change in (assignment(2, {1: 1}, revoked=(0,)), assignment(3, {}, revoked=(0,))):
        reader._core.received(change, reader.now_ms())
        reader.changed()
    heard = [(change.kind, change.holds[0].partition) for change in iter(reader.rebalances.next_change, None)]
    assert heard == [("lost", partition(1)), ("revoked", partition(0))]


async def test_what_was_done_before_a_partition_was_lost_is_not_committed_when_it_comes_back(
    reader: ConsumerGroupReader, cluster: Cluster
) -> None:
    """Another member may have read on meanwhile."""
    await granted(reader, cluster, 0)
    reader.positions.hand_out(partition(0), 15, 1)
    reader._core.received(assignment(3, {0: 3}), reader.now_ms())
    reader.changed()
    reader.rebalances._begin({hold: StartPosition(20) for hold in reader._core.holds})
    with pytest.raises(CommitFailedError, match="orders-0"):
        await reader.commit({partition(0): 15})
