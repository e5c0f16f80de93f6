"""Reads all logs of a world, as far as they are committed, and checks what must always hold.

It knows each decision from the log of the coordinators, and compares with that what readers of the outputs get.
"""

from collections.abc import Callable, Coroutine
from typing import Any

from penstock.node.coordinators.group.offsets.offsets_log import records_of
from penstock.node.coordinators.group.offsets.records import OffsetCommitRecord
from penstock.node.coordinators.transaction.records import decode
from penstock.node.coordinators.transaction.states import TransactionMetadata, TransactionPhase
from penstock.node.partitions import PartitionReadRequest
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.protocol.batch import parse
from penstock.protocol.batch import read as read_records
from penstock.protocol.errors import PenstockError
from penstock.protocol.payload import record_batch_of
from penstock.storage import LogBatch
from tests.node.partitions.replica import COMMITTED
from tests.simulation.transactions.logs import Leader, ReplicatedLog
from tests.simulation.transactions.programs import Work
from tests.violation import Violation


def finish(work: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine that never really waits."""
    try:
        work.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("it waits for something")


class Output:
    """What readers of committed records have got from one output."""

    def __init__(self, log: ReplicatedLog) -> None:
        self.log = log
        self.works: list[Work] = []
        """The transactions that are shown."""
        self._records: dict[int, Work | None] = {}
        """By offset. None: nothing is shown there."""
        self._stable = 0
        self._leader: Leader | None = None
        self._at = 0
        self._changes = 0

    @property
    def is_read(self) -> bool:
        """Whether its present leader has been read."""
        return self._leader is self.log.leader

    def read(self, works: list[Work]) -> list[Work]:
        """Return what can be read since the last time."""
        leader = self.log.leader
        if self._changes == self.log.changes:
            return []
        self._changes = self.log.changes
        try:
            stable = leader.partition.latest(None, COMMITTED).offset
        except PenstockError:
            return []  # it does not know its end yet
        if stable < self._stable:
            raise Violation(f"stable offset: it goes back from {self._stable} to {stable}")
        self._stable = stable
        if leader is not self._leader:  # it must show the same
            self._leader, self._at = leader, 0
        before = len(self.works)
        while self._at < stable:
            for batch in finish(leader.partition.read(PartitionReadRequest(self._at, 1 << 20, COMMITTED))):
                self._take(batch, works)
                self._at = batch.last_offset + 1
        return self.works[before:]

    def _take(self, batch: LogBatch, works: list[Work]) -> None:
        records = read_records(record_batch_of(batch.payload)) if batch.header.record_count else []
        found = {batch.base_offset + record.offset_delta: works[int(record.value)] for record in records}
        for offset in range(batch.base_offset, batch.last_offset + 1):
            work = found.get(offset)
            if work is not None and offset not in self._records:
                self.works.append(work)
            if self._records.setdefault(offset, work) is not work:
                raise Violation(f"changed: what was read at offset {offset}")


class Observer:
    """`works`: all transactions that programs have begun, by number."""

    def __init__(
        self, transactions: ReplicatedLog, offsets: ReplicatedLog, outputs: list[ReplicatedLog], works: list[Work]
    ) -> None:
        self.outputs = [Output(log) for log in outputs]
        self.decisions: dict[TransactionKey, bool] = {}
        """Whether it was committed."""
        self.offset = 0
        """What the group has committed."""
        self.states: dict[str, TransactionMetadata] = {}
        self.forgotten: list[str] = []
        """Ids, each as often as it was."""
        self._replaced: set[str] = set()
        """Instances whose id another one has taken."""
        self._works = works
        self._transactions = transactions
        self._offsets = offsets
        self._read = {transactions: 0, offsets: 0}

    def look(self) -> None:
        """Raise Violation if something is wrong."""
        self._follow(self._transactions, self._decide)
        self._follow(self._offsets, self._commit)
        for output in self.outputs:
            for work in output.read(self._works):
                self._show(output, work)

    def _follow(self, log: ReplicatedLog, take: Callable[[LogBatch], None]) -> None:
        for batch in log.committed(self._read[log]):
            take(batch)
            self._read[log] = batch.last_offset + 1

    # ---- the coordinators' log

    def _decide(self, batch: LogBatch) -> None:
        for stored in read_records(parse(batch.payload)[1]):
            record = decode(stored.key, stored.value if stored.HasField("value") else None)
            if record is None:
                continue
            name, state = record
            if state is None:
                self._forget(name)
                continue
            former = self.states.get(name)
            self.states[name] = state
            if former is None and state.instance_id in self._replaced:
                raise Violation(f"zombie: instance {state.instance_id} was replaced, and has begun anew")
            if former is not None and former.instance_id != state.instance_id:
                self._replaced.add(former.instance_id)
            if former is not None:
                if name not in self.forgotten:  # a forgotten id counts its takeovers anew
                    _check_instances(former, state)
                if former.transaction != state.transaction:
                    self.decisions.setdefault(former.transaction, False)
            if state.is_decided:
                committed = state.state is TransactionPhase.COMMITTING
                if self.decisions.setdefault(state.transaction, committed) != committed:
                    raise Violation(f"decision: that about {state.transaction} has changed")

    def _forget(self, name: str) -> None:
        former = self.states.pop(name, None)
        if former is not None and former.state is not TransactionPhase.EMPTY:
            raise Violation(f"forgotten: an id whose transaction is {former.state.value}")
        if former is not None:
            self.forgotten.append(name)

    # ---- the group's log

    def _commit(self, batch: LogBatch) -> None:
        for _, record in records_of(batch):
            if isinstance(record, OffsetCommitRecord) and record.commit is not None:
                if record.commit.offset < self.offset:
                    raise Violation(f"committed offset: it goes back from {self.offset} to {record.commit.offset}")
                self.offset = record.commit.offset

    # ---- the outputs

    def _show(self, output: Output, work: Work) -> None:
        if not self.decisions.get(work.identity):
            raise Violation(f"not committed: transaction {work.number} is read")
        if work.told is False:
            raise Violation(f"told: transaction {work.number} is read, but its program was told that it was aborted")
        same = [one.number for one in output.works if one.position == work.position]
        if len(same) > 1:
            raise Violation(f"doubled: record {work.position} has several outputs, of transactions {same}")

    def must_show(self, works: list[Work], why: str) -> None:
        """Check that these transactions are committed in all outputs.

        Readers may have to wait all the same, for the end of another transaction that stands before them.
        """
        for output in self.outputs:
            missing = [work for work in works if work not in output.works]
            if missing and output.is_read:
                markers = [batch.header for batch in output.log.committed(0) if batch.header.control]
                ended = {(header.producer_id, header.producer_epoch) for header in markers}
                numbers = [work.number for work in missing if work.identity not in ended]
                if numbers:
                    raise Violation(f"missing: {why}, but an output does not show transactions {numbers}")


def _check_instances(former: TransactionMetadata, state: TransactionMetadata) -> None:
    """Rule 40: no late message of a process takes the id from its successor."""
    (place, number), (next_place, next_number) = (one.instance_id.split(".") for one in (former, state))
    if place == next_place and int(next_number) < int(number):
        raise Violation(f"zombie: instance {state.instance_id} has taken over from its successor {former.instance_id}")
