"""The core of a coordinator with a log in memory. The test decides when records are committed and who has ended."""

from collections.abc import Sequence
from itertools import count

from penstock.node.coordinators.transaction.core import (
    Action,
    AllocateProducerId,
    SendTransactionMarker,
    SendTransactionReply,
    TransactionCoordinatorCore,
    WriteTransactionState,
)
from penstock.node.coordinators.transaction.records import TransactionStateRecord, TransactionStateTable, decode, encode
from penstock.node.coordinators.transaction.states import (
    AddParticipantEvent,
    EndTransactionEvent,
    ForceAbortEvent,
    InitProducerEvent,
    Request,
    TransactionMetadata,
)
from penstock.node.coordinators.transaction.transitions import Answer, TransactionStateTransitions
from penstock.node.partitions.transaction_ports import (
    Participant,
    TransactionGroupParticipant,
    TransactionKey,
    TransactionRegistrationStatus,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage.types import PartitionKey

ID = "billing-1"
P, Q, GROUP = PartitionKey(b"o" * 16, 0), PartitionKey(b"o" * 16, 1), TransactionGroupParticipant("billing")
TIMEOUT_MS = 60_000
LAST_EPOCH = 3
"""Epochs run out soon, so every test meets a new producer id sooner or later."""
OTHER = TransactionKey(77, 0)


def after(transaction: TransactionKey) -> TransactionKey:
    """Return the next transaction of a program."""
    return TransactionKey(transaction.producer_id, transaction.producer_epoch + 1)


class Stand:
    """One coordinator after the other, on one log."""

    def __init__(self, most_participants: int = 3, most_ids: int = 10) -> None:
        self.now_ms = 0
        self.log: list[TransactionStateRecord] = []
        """What is committed."""
        self.deleted: set[bytes] = set()
        self.commits = True
        """Records are committed as soon as they are written, and producer ids come at once."""
        self.writing: list[str] = []
        self.drawing: list[str] = []
        self.told: list[SendTransactionMarker] = []
        self.answers: dict[object, Answer] = {}
        self.producer_ids = count(100)
        self.shared_ids: set[int] = set()
        """Producer ids that another cluster may have too."""
        self._tickets = count()
        self._limits = (LAST_EPOCH, most_participants)
        self._most_ids = most_ids
        self.start()

    def start(self) -> None:
        """Another coordinator reads the log. What was under way is lost, also the questions and their answers."""
        self.table = TransactionStateTable()
        for record in self.log:
            loaded = decode(*encode(record))
            assert loaded == record
            self.table.apply(loaded)
        transitions = TransactionStateTransitions(
            lambda one: not self.is_deleted(one), *self._limits, is_own=lambda one: one not in self.shared_ids
        )
        self.core = TransactionCoordinatorCore(self.table, transitions, self.is_deleted, self._most_ids)
        self.writing, self.drawing, self.told = [], [], []
        self.act(self.core.begin(self.now_ms))

    def is_deleted(self, participant: Participant) -> bool:
        return isinstance(participant, PartitionKey) and participant.topic_id in self.deleted

    def act(self, actions: Sequence[Action]) -> None:
        for action in actions:
            if isinstance(action, SendTransactionReply):
                assert action.ticket not in self.answers
                self.answers[action.ticket] = action.answer
            elif isinstance(action, SendTransactionMarker):
                self.told.append(action)
            elif isinstance(action, WriteTransactionState):
                assert action.transactional_id not in self.writing
                self.writing.append(action.transactional_id)
            elif isinstance(action, AllocateProducerId):
                self.drawing.append(action.transactional_id)
        while self.commits and (self.writing or self.drawing):
            self.settle()

    def settle(self) -> None:
        """Whatever is under way succeeds."""
        while self.drawing:
            self.act(self.core.on_producer_id(self.drawing.pop(0), next(self.producer_ids)))
        while self.writing:
            self.write(self.writing.pop(0))

    def write(self, transactional_id: str) -> None:
        record = self.core.build(transactional_id, self.now_ms)
        if record is not None:
            self.log.append(record)
            self.table.apply(record)
        self.act(self.core.on_written(transactional_id, None, self.now_ms))

    def fail(self, reason: Reason) -> None:
        """The records that are being written are refused."""
        error = PenstockError(reason, "refused")
        writing, self.writing = self.writing, []
        for transactional_id in writing:
            self.core.build(transactional_id, self.now_ms)
            self.act(self.core.on_written(transactional_id, error, self.now_ms))

    def tick(self, after_ms: int = 0) -> None:
        self.now_ms += after_ms
        self.act(self.core.tick(self.now_ms))

    # ---- requests; each returns a ticket

    def request(self, request: Request, transactional_id: str = ID) -> int:
        ticket = next(self._tickets)
        self.act(self.core.request(transactional_id, request, ticket, self.now_ms))
        return ticket

    def init(
        self,
        instance_id: str = "a",
        takeover: int | None = None,
        transactional_id: str = ID,
        *,
        keeps_epoch: bool = False,
    ) -> int:
        return self.request(InitProducerEvent(instance_id, TIMEOUT_MS, takeover, keeps_epoch), transactional_id)

    def finish(self, transaction: TransactionKey, *named: Participant, committed: bool = True) -> int:
        return self.request(EndTransactionEvent(transaction, committed, frozenset(named)))

    def abort(self, transaction: TransactionKey) -> int:
        return self.request(ForceAbortEvent(transaction, "an operator aborted it"))

    def ask(self, transaction: TransactionKey, participant: Participant = P, abort_cause: str = "") -> int:
        ticket = next(self._tickets)
        self.act(self.core.ask(AddParticipantEvent(transaction, participant, abort_cause), ticket, self.now_ms))
        return ticket

    # ---- what is asked of it, and answered at once

    def begun(self, instance_id: str = "a", takeover: int | None = None) -> TransactionKey:
        transaction = self.answers[self.init(instance_id, takeover)]
        assert isinstance(transaction, TransactionKey)
        return transaction

    def opened(self, *participants: Participant) -> TransactionKey:
        """Begin a transaction in these participants."""
        transaction = self.state.transaction if self.table.get(ID) else self.begun()
        for participant in participants:
            assert self.answers[self.ask(transaction, participant)] is TransactionRegistrationStatus.REGISTERED
        return transaction

    def refusal(self, ticket: int) -> tuple[Reason, dict[str, str]]:
        error = self.answers[ticket]
        assert isinstance(error, PenstockError)
        return error.reason, error.metadata

    @property
    def state(self) -> TransactionMetadata:
        state = self.table.get(ID)
        assert state is not None
        return state

    def end(self, *participants: Participant, error: PenstockError | None = None) -> None:
        """These participants answer what they were told; without any: all."""
        told = [one for one in self.told if not participants or one.participant in participants]
        self.told = [one for one in self.told if one not in told]
        for one in told:
            self.act(self.core.on_ended(one.transaction, one.participant, error, self.now_ms))
