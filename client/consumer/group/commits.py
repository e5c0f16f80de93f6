"""Commits offsets at the group's coordinator, once the outputs of their records are stored.

This module does the IO for OffsetCommitQueue. It sends one request at a time, and repeats it with the same sequence
number until the result is known. Partitions that the member has lost meanwhile are left out when it is repeated. Owns
one task.
"""

import asyncio
from collections.abc import Iterable, Mapping
from typing import NamedTuple, Protocol

from penstock.client.consumer.group.commit_queue import OffsetCommitBatch, OffsetCommitQueue, Offsets, OnSettled
from penstock.client.consumer.group.coordinator import CoordinatorFinder
from penstock.client.consumer.group.member import Key
from penstock.client.consumer.group.outputs import GroupOutputs
from penstock.client.errors import (
    CommitFailedError,
    OutcomeUnknownError,
    RequestTimeoutError,
    denied_topic,
    error_of,
    is_retriable,
    is_unknown,
    with_name,
)
from penstock.client.network.connection import BrokerConnection
from penstock.client.network.session import ClientSession
from penstock.client.producer.output_watcher import LAST_WAIT_MS, OutputWatcher, hindrance_of, output_failed
from penstock.client.producer.outputs import Outputs, seal
from penstock.client.producer.transaction_outcomes import ProducerIdAndEpoch
from penstock.client.records import TopicPartition
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.wording import some
from penstock.v1 import group_service_pb2 as pb

ATTEMPT_TIMEOUT_MS = 5_000
KEPT_MS = 60_000
"""How long commits fail for a future that the program keeps without a look, before that counts as not seen."""
_OWNERSHIP_LOST = frozenset(
    {
        Reason.UNKNOWN_MEMBER,
        Reason.STALE_GENERATION,
        Reason.PARTITION_NOT_OWNED,
        Reason.INSTANCE_FENCED,
        Reason.UNKNOWN_GROUP,
    }
)


class MemberGeneration(NamedTuple):
    """The group, member id and generation under which offsets are committed."""

    group: str
    member_id: str
    generation: int


class OffsetCommitterOwner(Protocol):
    """The group reader, as far as the offset committer needs it."""

    def committer(self) -> MemberGeneration:
        """Return the member's current group, id and generation."""

    def key_of(self, partition: TopicPartition) -> Key | None:
        """Return topic id and index of the partition, or None if the member does not have it."""

    def committed(self, offsets: Offsets) -> None:
        """Note that these offsets are durable."""

    @property
    def is_handing_over(self) -> bool:
        """Whether the member gives up partitions, or its program is ending, so that commits must not wait for long."""

    def changed(self) -> None:
        """Note that `stopped_by` is set."""


class OffsetCommitter:
    """The sender of a member's offset commits to its coordinator. Used from one event loop."""

    def __init__(
        self,
        coordinator: CoordinatorFinder,
        session: ClientSession,
        dependencies: OffsetCommitterOwner,
        timeout_ms: int,
    ) -> None:
        self._coordinator = coordinator
        self.cluster = session.connections.cluster
        self._session = session
        self._dependencies = dependencies
        self._timeout_ms = timeout_ms
        self.waiting = 0
        """How many calls of `commit` wait."""
        self._queue = OffsetCommitQueue()
        self._sending: OffsetCommitBatch | None = None
        self._closed: PenstockError | None = None
        self._has_work = asyncio.Event()
        self.outputs = GroupOutputs()
        self.stopped_by: PenstockError | None = None
        """A failure of an output that the program has no other way to see. Nothing is committed until `start_over`."""
        self.kept_ms = KEPT_MS
        self._kept: tuple[Outputs, int] | None = None
        """The outputs whose failure has stopped the last commits, and since when."""
        what_waits = f"a commit of group {dependencies.committer().group!r} waits"
        self._watcher = OutputWatcher[None](what_waits, lambda _: self._release(), session.clock.monotonic_ms)
        self._deadline: asyncio.TimerHandle | None = None

    def add_first_positions(self, offsets: Offsets, on_settled: OnSettled) -> None:
        """Commit where the member begins to read. Nothing was sent for that, so it waits for no outputs."""
        self._queue.add_commit(offsets, on_settled)
        self._has_work.set()

    def add_commit(
        self,
        offsets: Offsets,
        on_settled: OnSettled,
        transaction: ProducerIdAndEpoch | None = None,
        *,
        is_automatic: bool = False,
    ) -> None:
        """Commit these offsets after all commits that were added before. `on_settled` is called with the result.

        It waits for all outputs so far. If it `is_automatic`, the program has not asked for it, and it leaves out the
        records that the program still has. With a `transaction`, only make the offsets a part of it.
        """
        if self._closed is not None:
            on_settled(dict.fromkeys(offsets, self._closed))
            return
        if self.outputs.failed:
            self.forgive(self.outputs.asked if is_automatic else 0)
        self._queue.hold(seal() if offsets else 0, offsets, on_settled, transaction)
        if not self._watcher:
            self._release()
        self.limit_wait()

    def limit_wait(self) -> None:
        """Let the commits that are held wait only a moment longer, if the member is handing over."""
        if self._watcher and self._deadline is None and self._dependencies.is_handing_over:
            self._deadline = self._session.loop.call_later(LAST_WAIT_MS / 1000, self._on_deadline)

    def forgive(self, after: int = 0) -> None:
        """See GroupOutputs.forgive. A failure may have stopped a commit before the program got to see it."""
        self.outputs.forgive(after)
        if not self.outputs.failed:
            self.stopped_by = None

    def _release(self) -> None:
        """Release the commits whose outputs have their results, and wait for the outputs of the next."""
        while (number := self._queue.first_held) is not None:
            if self.stopped_by is None and (awaited := self.outputs.first_awaited(number)) is not None:
                self._watcher.watch(awaited, None)
                self._watcher.end_linger()
                return
            self._queue.release(self.stopped_by or self._failure(number))
            self._has_work.set()
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def _failure(self, number: int) -> PenstockError | None:
        if not self.outputs.failed or (failure := self.outputs.failure(number)) is None:
            self._kept = None if number else self._kept
            return None
        error = output_failed(failure, "so the records since the last commit come again")
        now_ms = self._session.clock.monotonic_ms()
        if self._kept is None or self._kept[0] is not failure.outputs:
            self._kept = failure.outputs, now_ms
        if not failure.is_kept or now_ms - self._kept[1] >= self.kept_ms:
            self.stopped_by = error
            self._session.loop.call_soon(self._dependencies.changed)
        return error

    def _on_deadline(self) -> None:
        self._deadline = None
        if not self._dependencies.is_handing_over:  # it has kept its partitions, or given them up already
            return
        self._watcher.take_all()
        while (number := self._queue.first_held) is not None:
            if (awaited := self.outputs.first_awaited(number)) is None:
                self._queue.release(self.stopped_by or self._failure(number))
            else:
                text = (
                    f"nothing was committed, because {hindrance_of(awaited)}. The next owner begins at the last commit"
                )
                self._queue.release(CommitFailedError(Reason.NOT_SERVING, text))
        self._has_work.set()

    def start_over(self, error: PenstockError) -> None:
        """Fail the commits that are held, and forget all outputs, because the member reads their inputs again."""
        self.stopped_by = error
        self._watcher.take_all()
        self._release()
        self.stopped_by = self._kept = None
        self.outputs.discard()

    @property
    def is_busy(self) -> bool:
        """Whether some commits are not settled yet."""
        return bool(self._queue)

    def check_capacity(self) -> None:
        """Raise BufferFullError if too many commits wait already."""
        self._queue.check_capacity()

    async def commit(
        self, offsets: Offsets, transaction: ProducerIdAndEpoch | None = None, *, is_automatic: bool = False
    ) -> dict[TopicPartition, PenstockError]:
        """Commit these offsets, or add them to the transaction. Return the partitions that failed, and their errors.

        Cancelling ends only the wait.
        """
        done: asyncio.Future[dict[TopicPartition, PenstockError]] = asyncio.get_running_loop().create_future()

        def settled(errors: dict[TopicPartition, PenstockError]) -> None:
            if not done.done():
                done.set_result(errors)

        self.add_commit(offsets, settled, transaction, is_automatic=is_automatic)
        self._session.restarts.resume()
        self.waiting += 1
        try:
            return await done
        finally:
            self.waiting -= 1

    def drop(self, partitions: Iterable[TopicPartition], why: PenstockError) -> None:
        """Fail the commits of partitions that the member has lost."""
        self._queue.drop(partitions, commit_failed(why, names(partitions)))
        self._has_work.set()

    def close(self, error: PenstockError) -> None:
        """Fail what is not committed yet, and all later commits. `run` has ended."""
        self._closed = error
        self._watcher.take_all()
        self._queue.fail_all(error)
        self._release()

    async def run(self) -> None:
        """Serve until cancelled. The next call goes on with the same commit."""
        while True:
            self._sending = self._sending or self._queue.take()
            if self._sending is None:
                self._has_work.clear()
                await self._has_work.wait()
            else:
                await self._send(self._sending)
                self._sending = None

    async def _send(self, batch: OffsetCommitBatch) -> None:
        deadline_ms = self._session.clock.monotonic_ms() + self._timeout_ms
        backoff = Backoff(self._session.rng)
        unknown, last_error = False, None
        while batch.left:
            left_ms = deadline_ms - self._session.clock.monotonic_ms()
            if left_ms <= 0:
                self._settle(batch, dict.fromkeys(batch.left, _given_up(last_error, self._timeout_ms, unknown=unknown)))
                return
            last_error = await self._attempt(batch, min(left_ms, ATTEMPT_TIMEOUT_MS)) or last_error
            unknown = unknown or (last_error is not None and is_unknown(last_error))
            if batch.left:
                await self._session.clock.sleep_ms(min(backoff.next_ms(), max(1, left_ms)))
        self._settle(batch, {})

    async def _attempt(self, batch: OffsetCommitBatch, timeout_ms: float) -> PenstockError | None:
        """Send the request once. Return an error if some partitions are left for another attempt."""
        request, sent_partitions = self._request(batch)
        if not sent_partitions:
            return None
        address = ""
        try:
            address = await self._coordinator.address(timeout_ms)
            answer = await self._call(batch, request, address, int(timeout_ms))
        except PenstockError as error:
            self._coordinator.failed(address, error)
            if is_retriable(error) or is_unknown(error):
                return error
            ids = [offset.topic_id for offset in request.offsets]
            named_errors = {
                partition: with_name(error, topic_id, partition.topic)
                for partition, topic_id in zip(sent_partitions, ids, strict=True)
            }
            denied = {partition: why for partition, why in named_errors.items() if denied_topic(why) == partition.topic}
            self._settle(batch, denied or dict.fromkeys(sent_partitions, error))
            return error if denied else None  # the partitions of the permitted topics are sent again
        return self._results(batch, sent_partitions, [result.error for result in answer.results])

    async def _call(
        self, batch: OffsetCommitBatch, request: pb.CommitOffsetsRequest, address: str, timeout_ms: int
    ) -> pb.CommitOffsetsResponse | pb.StageOffsetsResponse:
        call_once = self._session.caller.once
        if batch.transaction is None:
            return await call_once(_commit, request, pb.CommitOffsetsResponse, address, timeout_ms, write=True)
        staged = pb.StageOffsetsRequest(
            group_id=request.group_id,
            member_id=request.member_id,
            generation=request.generation,
            sequence=request.sequence,
            offsets=request.offsets,
            names_group=True,
        )
        staged.producer_id, staged.producer_epoch = batch.transaction
        return await call_once(_stage, staged, pb.StageOffsetsResponse, address, timeout_ms, write=True)

    def _request(self, batch: OffsetCommitBatch) -> tuple[pb.CommitOffsetsRequest, list[TopicPartition]]:
        member = self._dependencies.committer()
        request = pb.CommitOffsetsRequest(
            group_id=member.group, member_id=member.member_id, generation=member.generation, sequence=batch.sequence
        )
        sent_partitions: list[TopicPartition] = []
        for partition, point in list(batch.left.items()):
            key = self._dependencies.key_of(partition)
            if key is None:
                continue  # the member has lost it
            sent_partitions.append(partition)
            request.offsets.add(
                topic_id=key[0],
                partition=key[1],
                offset=point.offset,
                leader_epoch=point.leader_epoch,
                metadata=point.metadata,
            )
        if len(sent_partitions) < len(batch.left):
            why = PenstockError(Reason.PARTITION_NOT_OWNED, "the member does not have it")
            self._settle(batch, {p: why for p in batch.left if p not in sent_partitions})
        return request, sent_partitions

    def _results(
        self, batch: OffsetCommitBatch, sent_partitions: list[TopicPartition], statuses: list[object]
    ) -> PenstockError | None:
        results: dict[TopicPartition, PenstockError | None] = {}
        retriable_error: PenstockError | None = None
        for partition, status in zip(sent_partitions, statuses, strict=True):
            error = None if not status.ByteSize() else error_of(status)  # type: ignore[attr-defined]  # a message
            if error is not None and (is_retriable(error) or is_unknown(error)):
                retriable_error = error
            else:
                results[partition] = error
        self._settle(batch, results)
        return retriable_error

    def _settle(self, batch: OffsetCommitBatch, results: Mapping[TopicPartition, PenstockError | None]) -> None:
        committed_offsets = {p: batch.left[p] for p, error in results.items() if error is None and p in batch.left}
        if committed_offsets and batch.transaction is None:
            self._dependencies.committed(committed_offsets)
        outcomes = {p: error and commit_failed(error, names([p])) for p, error in results.items()}
        self._queue.settle(outcomes)


def commit_failed(error: PenstockError, what: str) -> PenstockError:
    """Make a CommitFailedError if the member has lost the partitions. Other errors are returned as they are."""
    if error.reason not in _OWNERSHIP_LOST or isinstance(error, CommitFailedError):
        return error
    text = f"nothing was committed for {what}: {error.message}. The next owner begins at the last committed offset."
    return CommitFailedError(error.reason, text + " Go on polling, and do not repeat the commit", error.metadata)


def _given_up(last_error: PenstockError | None, timeout_ms: int, *, unknown: bool) -> PenstockError:
    text = f"offsets were not committed within {timeout_ms} ms; last error: {last_error or 'no coordinator is known'}"
    if unknown:
        return OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, text)
    return RequestTimeoutError(Reason.NOT_SERVING, text)


def names(partitions: Iterable[TopicPartition]) -> str:
    """Name the first few partitions, for messages."""
    return some([f"{topic}-{index}" for topic, index in partitions])


def raise_first(errors: Mapping[TopicPartition, PenstockError]) -> None:
    """Raise the first error, if there is one, with the others as notes."""
    for first, error in errors.items():
        for partition, other in errors.items():
            if partition != first:
                error.add_note(f"{partition.topic}-{partition.partition}: {other}")
        raise error


def _commit(connection: BrokerConnection) -> object:
    return connection.groups.CommitOffsets


def _stage(connection: BrokerConnection) -> object:
    return connection.groups.StageOffsets
