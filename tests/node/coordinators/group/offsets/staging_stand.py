"""The part of one coordinator that takes part in transactions, with its log. The test plays everything around it."""

import asyncio
from collections.abc import Callable, Sequence

from penstock.node.coordinators.group.membership.core import InFlightOffsetCommits
from penstock.node.coordinators.group.offsets.committer import OffsetCommitHandler
from penstock.node.coordinators.group.offsets.housekeeping import OffsetHousekeeper
from penstock.node.coordinators.group.offsets.offsets_log import OffsetsLogWriter, records_of
from penstock.node.coordinators.group.offsets.records import OffsetsRecord
from penstock.node.coordinators.group.offsets.staging import TransactionalOffsetManager
from penstock.node.coordinators.group.offsets.table import CommittedOffsetTable
from penstock.node.partitions import AppendRequest, AppendResult, Done
from penstock.node.partitions.transaction_ports import (
    Participant,
    TransactionGroupParticipant,
    TransactionKey,
    TransactionRegistrar,
    TransactionRegistrationStatus,
)
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition, MetadataImage, PartitionInfo, TopicInfo
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.storage import LogBatch
from penstock.v1 import common_pb2
from penstock.v1 import group_service_pb2 as pb

TOPIC, OTHER = bytes(15) + b"t", bytes(15) + b"u"
GROUP = "g"
APPENDED = AppendResult(0, 7, 0, 0, common_pb2.DURABILITY_COMMIT, duplicate=False)
INFOS = tuple(PartitionInfo(index, (1,), (1,), (), 1, 7, 0, 1) for index in range(9))
TOPICS = {topic_id: TopicInfo(topic_id, name, TopicConfig(), INFOS) for topic_id, name in ((TOPIC, "t"), (OTHER, "u"))}
IMAGE = MetadataImage(topics=TOPICS, groups={GROUP: ConsumerGroupMetadata(GROUP, group_epoch=1)})

Answer = asyncio.Future[list[pb.OffsetCommitResult]]


class AskedRegistrar(TransactionRegistrar):
    """Notes what is asked. The test answers."""

    def __init__(self) -> None:
        self.asked: list[tuple[TransactionKey, Callable[[TransactionRegistrationStatus], None]]] = []
        self.aborts: list[tuple[TransactionKey, str]] = []

    def ask(
        self,
        transaction: TransactionKey,
        participant: Participant,
        answered: Callable[[TransactionRegistrationStatus], None],
    ) -> None:
        assert participant == TransactionGroupParticipant(GROUP)
        self.asked.append((transaction, answered))

    def abort(self, transaction: TransactionKey, participant: Participant, cause: str) -> None:
        assert participant == TransactionGroupParticipant(GROUP)
        self.aborts.append((transaction, cause))

    def answer(self, standing: TransactionRegistrationStatus) -> TransactionKey:
        """Answer the oldest question, and return which transaction it was about."""
        transaction, answered = self.asked.pop(0)
        answered(standing)
        return transaction


class Stand:
    """A coordinator that has loaded `table`."""

    def __init__(
        self,
        table: CommittedOffsetTable | None = None,
        registrar: TransactionRegistrar | None = None,
        image: MetadataImage = IMAGE,
    ) -> None:
        self.table = table or CommittedOffsetTable()
        self.registrar = AskedRegistrar()
        self.image = image
        self.appends: list[tuple[AppendRequest, Done]] = []
        self.refuse_append: PenstockError | None = None
        self.lost: list[PenstockError] = []
        self.in_flight = InFlightOffsetCommits()
        self.removed: dict[str, str] = {}
        self.refusals: dict[GroupPartition, PenstockError] = {}
        self.log = OffsetsLogWriter(self.table, self._append, self.lost.append)
        self.committer = OffsetCommitHandler(self.log, self, lambda: self.image, self._spawn, timeout_ms=30_000)
        self.committer.membership = self
        self.staging = TransactionalOffsetManager(
            self.log, self.table.staged, self.committer, self, registrar or self.registrar, lambda: self.image
        )
        self.housekeeping = OffsetHousekeeper(self.table, self.log)

    def _spawn(self, work: object) -> None:
        raise AssertionError("nothing is looked up")

    def _append(self, request: AppendRequest, done: Done) -> None:
        if self.refuse_append is not None:
            raise self.refuse_append
        self.appends.append((request, done))

    # ---- membership and ends

    def check_commit(
        self, group_id: str, member_id: str, generation: int, partitions: Sequence[GroupPartition]
    ) -> list[PenstockError | None]:
        del group_id, member_id, generation
        return [self.refusals.get(partition) for partition in partitions]

    def commit_began(self, group_id: str, partitions: Sequence[GroupPartition]) -> None:
        del group_id
        self.in_flight.began(partitions)

    def commit_ended(self, group_id: str, partitions: Sequence[GroupPartition]) -> None:
        del group_id
        assert all(partition in self.in_flight for partition in partitions)
        self.in_flight.ended(partitions)

    def removals(self, group_id: str) -> dict[str, str]:
        del group_id
        return self.removed

    def tombstones_below(self, partition: GroupPartition) -> int:
        return 0

    def known(self, partition: GroupPartition) -> int:
        del partition
        return 1_000

    async def ask(self, partitions: Sequence[GroupPartition]) -> dict[GroupPartition, int]:
        raise AssertionError(partitions)

    # ---- actions

    def stage(
        self,
        transaction: TransactionKey,
        offsets: dict[int, int],
        *,
        sequence: int = 0,
        member_id: str = "m",
        generation: int = 1,
        is_named: bool = False,
        beside_members: bool = False,
    ) -> Answer:
        """Stage offsets by partition."""
        request = pb.StageOffsetsRequest(
            group_id=GROUP,
            member_id=member_id,
            generation=generation,
            sequence=sequence,
            producer_id=transaction.producer_id,
            producer_epoch=transaction.producer_epoch,
            names_group=is_named,
        )
        for partition, offset in offsets.items():
            request.offsets.add(topic_id=TOPIC, partition=partition, offset=offset)
        return self.staging.stage(request, "client", beside_members=beside_members)

    def commit(self, offsets: dict[int, int], *, sequence: int = 0) -> Answer:
        """Commit offsets by partition, without a transaction."""
        request = pb.CommitOffsetsRequest(group_id=GROUP, member_id="m", generation=1, sequence=sequence)
        for partition, offset in offsets.items():
            request.offsets.add(topic_id=TOPIC, partition=partition, offset=offset)
        return self.committer.commit(request, "client")

    def end(self, transaction: TransactionKey, *, committed: bool) -> asyncio.Task[None]:
        """End a transaction, as its coordinator does."""
        return asyncio.ensure_future(self.staging.end(GROUP, transaction, committed=committed))

    async def settle(self, outcome: AppendResult | PenstockError = APPENDED) -> list[OffsetsRecord]:
        """Report the outcome of the batch in flight, and return its records."""
        await turn()
        ((request, done),) = self.appends
        self.appends.clear()
        done(outcome)
        await turn()
        return records_in(request)

    async def staged(self, transaction: TransactionKey, offsets: dict[int, int], **fields: int) -> None:
        """Stage offsets, and wait until the client knows it."""
        answer = self.stage(transaction, offsets, **fields)
        await self.settle()
        while self.registrar.asked:
            self.registrar.answer(TransactionRegistrationStatus.REGISTERED)
        assert reasons(answer) == [None] * len(offsets)

    def committed(self) -> dict[int, int]:
        """Return the group's committed offsets."""
        return {partition.partition: commit.offset for partition, commit in self.table.of_group(GROUP).items()}

    def tick(self, later_ms: int = 0) -> None:
        """Let the coordinator's time pass."""
        self.staging.tick(monotonic_ms() + later_ms)


async def turn() -> None:
    """Let the event loop run its pending callbacks."""
    for _ in range(5):
        await asyncio.sleep(0)


def records_in(request: AppendRequest) -> list[OffsetsRecord]:
    batch = LogBatch(0, request.header.record_count - 1, 7, request.now_ms, request.header, request.payload)
    return [record for _, record in records_of(batch)]


def reasons(answer: Answer) -> list[Reason | None]:
    return [from_status(one.error).reason if one.HasField("error") else None for one in answer.result()]
