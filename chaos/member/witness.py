"""A rebalance listener that reports a group member's partitions and records to the main process of a chaos run.

Invariant: reports of released partitions and of polled records have the start time of the poll in which they happened.
The member owned the partitions at that time, whatever happened since (see penstock.chaos.checker.groups).
"""

from collections.abc import Iterable, Mapping

from penstock.chaos.history import value_of
from penstock.chaos.member.voice import Voice
from penstock.client import Consumer, PenstockError, Record, TopicPartition
from penstock.client.consumer.listener import RebalanceListener
from penstock.client.errors import CommitFailedError


class Witness(RebalanceListener):
    """The rebalance listener that reports the partitions, polls and commits of one consumer."""

    def __init__(self, group: str, voice: Voice) -> None:
        self._group = group
        self._voice = voice
        self._positions: dict[TopicPartition, int] = {}
        """The position after the last returned record, of each partition that the member has."""
        self._committed: dict[TopicPartition, int] = {}
        self._began = voice.now()
        """When the present poll began."""
        self._must_report_poll = False
        """Whether records were returned and the runner does not know yet that the member has polled again."""

    def watch(self, consumer: Consumer, *, commits: bool) -> None:
        """Watch this consumer. With `commits`, the member commits explicitly, also before it releases partitions."""
        self._consumer = consumer
        self._commits = commits

    # -- polls

    def begin_poll(self) -> None:
        """Note that the member starts a poll."""
        self._began = self._voice.now()

    def polled(self, records: Iterable[Record]) -> None:
        """Note the records that the poll returned."""
        rows_by_partition: dict[TopicPartition, list[tuple[int, int, int]]] = {}
        for topic, index, offset, _, _, value, headers, leader_epoch in records:
            rows = rows_by_partition.setdefault(TopicPartition(topic, index), [])
            rows.append((offset, value_of(value, headers), leader_epoch))
        if rows_by_partition or self._must_report_poll:
            reads = [self._read(partition, rows) for partition, rows in rows_by_partition.items()]
            self._voice.did("poll", self._began, group=self._group, isolation="read_uncommitted", reads=reads)
        self._must_report_poll = bool(rows_by_partition)

    def _read(self, partition: TopicPartition, rows: list[tuple[int, int, int]]) -> Mapping[str, object]:
        first, after = self._positions.get(partition, rows[0][0]), rows[-1][0] + 1
        self._positions[partition] = after
        return {
            "topic": partition.topic,
            "partition": partition.partition,
            "from": first,
            "to": after,
            "records": rows,
        }

    # -- commits

    def in_hand(self) -> dict[TopicPartition, int]:
        """Return the offsets to commit: the position of each partition that has uncommitted returned records."""
        return {p: position for p, position in self._positions.items() if self._committed.get(p) != position}

    async def commit(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Commit explicitly and report the result."""
        if not offsets:
            return
        number = self.begin_commit(offsets)
        try:
            await self._consumer.commit(offsets)
        except PenstockError as error:
            # Of several partitions, some may have been committed despite the error.
            is_certain = len(offsets) == 1 and isinstance(error, CommitFailedError)
            self._voice.not_committed(number, "fail" if is_certain else "info", error)
        else:
            self.end_commit(number, offsets)

    def begin_commit(self, offsets: Mapping[TopicPartition, int]) -> int:
        """Report the start of a commit and return its number."""
        rows = [[p.topic, p.partition, offset] for p, offset in offsets.items()]
        return self._voice.commits({"group": self._group, "offsets": rows})

    def end_commit(self, number: int, offsets: Mapping[TopicPartition, int]) -> None:
        """Report that a commit has succeeded."""
        self._voice.committed(number)
        self._committed |= {p: at for p, at in offsets.items() if p in self._positions}

    def went_back(self) -> None:
        """Report that reading continues at the committed offsets, because a transaction was aborted."""
        for partition, position in self._positions.items():
            try:
                at = self._consumer.position(partition)
            except PenstockError:
                continue  # it is lost already, which is reported next
            if at != position:
                where = {"topic": partition.topic, "partition": partition.partition}
                self._voice.did("assign", self._voice.now(), **where, position=at)
                self._positions[partition] = at

    # -- RebalanceListener

    async def on_assigned(self, partitions: tuple[TopicPartition, ...]) -> None:
        """See RebalanceListener."""
        membership = self._consumer.group_member
        if membership is None:
            return  # not in a group, so nothing is assigned
        rows = []
        for partition in partitions:
            granted = membership.granted.get(partition)
            if granted is None:
                continue  # it is lost already, which is reported next
            position = self._consumer.position(partition)
            self._positions[partition] = self._committed[partition] = position
            rows.append([partition.topic, partition.partition, granted, position])
        self._voice.did(
            "group_assigned",
            self._voice.now(),
            group=self._group,
            member=membership.member_id,
            generation=membership.generation,
            partitions=rows,
        )

    async def on_revoked(self, partitions: tuple[TopicPartition, ...]) -> None:
        """See RebalanceListener."""
        if self._commits:
            await self.commit({p: at for p, at in self.in_hand().items() if p in partitions})
        self._drop_partitions("group_released", partitions)

    async def on_lost(self, partitions: tuple[TopicPartition, ...]) -> None:
        """See RebalanceListener."""
        self._drop_partitions("group_lost", partitions)

    def _drop_partitions(self, f: str, partitions: tuple[TopicPartition, ...]) -> None:
        for partition in partitions:
            self._positions.pop(partition, None)
            self._committed.pop(partition, None)
        names = [[partition.topic, partition.partition] for partition in partitions]
        self._voice.did(f, self._began, group=self._group, partitions=names)
