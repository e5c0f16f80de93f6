"""The servers of a world: four replicated logs, the real coordinators on two of them, and the messages between them.

Messages come late, twice or never. Coordinators that were replaced have the metadata of that time.
"""

from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from penstock.node.coordinators.group.coordinator import GroupCoordinator, GroupCoordinatorDependencies
from penstock.node.coordinators.transaction.coordinator import (
    TransactionCoordinator,
    TransactionCoordinatorDependencies,
)
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.partitions.transaction_ports import (
    Participant,
    TransactionGroupParticipant,
    TransactionKey,
    TransactionRegistrationStatus,
)
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import (
    OFFSETS_TOPIC,
    TRANSACTIONS_TOPIC,
    GroupPartition,
    MetadataImage,
    PartitionInfo,
    TopicInfo,
)
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.storage import PartitionKey
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.scheduler import Scheduler
from tests.simulation.transactions.grouping import GROUP, Membership, owned_by
from tests.simulation.transactions.logs import FORMER, Leader, ReplicatedLog
from tests.simulation.transactions.plan import Dice

LAST_EPOCH = 3
"""Epochs run out soon."""
COPIES = 40
"""So many of the latest requests may come again."""
BACKLOG = 16
"""At most so many come at once, in order, from a connection that was stuck."""
INPUT, OUTPUTS = bytes(15) + b"i", (bytes(15) + b"o", bytes(15) + b"p")
TRANSACTIONS, OFFSETS = bytes(15) + b"x", bytes(15) + b"y"
NAMES = {INPUT: "i", OUTPUTS[0]: "o", OUTPUTS[1]: "p", TRANSACTIONS: TRANSACTIONS_TOPIC, OFFSETS: OFFSETS_TOPIC}
READ = GroupPartition(INPUT, 0)
LOST = PenstockError(Reason.OUTCOME_UNKNOWN, "the answer was lost")
MOVED = PenstockError(Reason.NOT_LEADER, "another node leads")

Ended = Callable[[PenstockError | None], None]


class Question(NamedTuple):
    """What a participant asks a coordinator."""

    transaction: TransactionKey
    participant: Participant
    answered: Callable[[TransactionRegistrationStatus], None]
    abort_cause: str = ""


class Told(NamedTuple):
    """What a coordinator tells a participant."""

    transaction: TransactionKey
    participant: Participant
    committed: bool
    done: Ended


def _ignore(*answer: object) -> None:
    del answer


def _each[T](waiting: list[T], act: Callable[[T, Dice], None], dice: Dice) -> bool:
    """Take one of these, or all."""
    chosen = [waiting.pop(dice.below(len(waiting)))] if waiting and dice.one_in(3) else waiting[:]
    waiting[:] = [one for one in waiting if one not in chosen]
    for one in chosen:
        act(one, dice)
    return bool(chosen)


class Servers:
    """Everything runs in `loop`, in virtual time. `owner`: the member that reads the input at first; "": no member."""

    def __init__(self, scheduler: Scheduler, owner: str) -> None:
        self.scheduler = scheduler
        self.loop = SimLoop(scheduler, "world", lambda: 0.0)
        self.questions: list[Question] = []
        self.tells: list[Told] = []
        self.late: list[Callable[[], None]] = []
        """Answers that have not arrived yet."""
        self.copies: list[Callable[[Dice], None]] = []
        """Requests that may arrive again."""
        self.reliability = scheduler.rng("network").choice((8, 30, 100))
        """One of so many messages is lost."""
        self._producer_id = 99
        infos = (PartitionInfo(0, (1,), (1,), (), 1, 1, 0, 1),)
        topics = {key: TopicInfo(key, name, TopicConfig(), infos) for key, name in NAMES.items()}
        ids = {name: key for key, name in NAMES.items()}
        self.owner, self.generation = owner, int(owner != "")
        self.image = MetadataImage(topics=topics, topic_ids=ids, groups=owned_by(owner, self.generation, READ))
        self.loop.run(self._open)

    def _open(self) -> None:
        self.transactions = ReplicatedLog(PartitionKey(TRANSACTIONS, 0), self._asked, self._new_coordinator)
        self.offsets = ReplicatedLog(PartitionKey(OFFSETS, 0), self._asked, self._new_group_coordinator)
        self.outputs = [ReplicatedLog(PartitionKey(key, 0), self._asked) for key in OUTPUTS]
        """Without those that were deleted."""

    @property
    def logs(self) -> list[ReplicatedLog]:
        """All logs that are there."""
        return [self.transactions, self.offsets, *self.outputs]

    # ---- what the coordinators need

    def _image_of(self, leader: Leader) -> MetadataImage:
        return self.image if leader.image is None else leader.image

    def _new_coordinator(self, leader: Leader) -> TransactionCoordinator:
        return TransactionCoordinator(leader.partition, leader.partition.leader_epoch, self._dependencies(leader))

    def _dependencies(self, leader: Leader) -> TransactionCoordinatorDependencies:
        return TransactionCoordinatorDependencies(
            1,
            partial(self._image_of, leader),
            lambda *told: self.tells.append(Told(*told)),
            self._new_producer_id,
            RetentionClock(wall_ms, lambda: False),
            last_epoch=LAST_EPOCH,
        )

    async def _new_producer_id(self, remainder: int, partitions: int) -> int:
        self._producer_id += 1
        return self._producer_id

    def _new_group_coordinator(self, leader: Leader) -> GroupCoordinator:
        image = partial(self._image_of, leader)
        new_membership: Any = lambda _: Membership(image)  # noqa: E731
        dependencies = GroupCoordinatorDependencies(
            image,
            self,
            RetentionClock(wall_ms, lambda: False),
            new_membership,
            commit_timeout_ms=10_000,
            retention_ms=1 << 40,
            registrar=self,
            producer_expiry_ms=1 << 40,
        )
        return GroupCoordinator(leader.partition, leader.partition.leader_epoch, dependencies)

    def known(self, partition: GroupPartition) -> int:
        """See LogEndOffsetSource."""
        return 1 << 40

    def tombstones_below(self, partition: GroupPartition) -> int:
        """See LogEndOffsetSource."""
        return 0

    def _asked(
        self, transaction: TransactionKey, participant: Any, answered: Callable[[TransactionRegistrationStatus], None]
    ) -> None:
        self.questions.append(Question(transaction, participant, answered))

    ask = _asked
    """See TransactionRegistrar."""

    def abort(self, transaction: TransactionKey, participant: Participant, cause: str) -> None:
        """See TransactionRegistrar."""
        self.questions.append(Question(transaction, participant, _ignore, cause))

    # ---- messages

    def run(self, work: Coroutine[Any, Any, Any], done: Callable[[Any], None] = _ignore) -> None:
        """Let a server work on a request. `done` gets the answer, or a PenstockError."""

        def finished(task: Any) -> None:
            if not task.cancelled():
                error = task.exception()
                if error is not None and not isinstance(error, PenstockError):
                    self.scheduler.fail(error)
                else:
                    done(error or task.result())

        self.loop.create_task(work).add_done_callback(finished)

    def answering(self, dice: Dice, done: Callable[[Any], None], lost: Callable[[], None] = _ignore) -> Any:
        """Draw the way of an answer back: it arrives, late perhaps, or never."""
        fate = dice.below(self.reliability)
        if fate == 0:
            return lambda answer: lost()
        return (lambda answer: self.late.append(partial(done, answer))) if fate < 3 else done

    def send(self, dice: Dice, request: Callable[..., None], done: Callable[[Any], None], lost: Any = _ignore) -> None:
        """Send a request: it arrives somewhere, and perhaps once more later. Or it is lost."""
        self.copies = [*self.copies[1 - COPIES :], partial(request, done=_ignore)]
        if dice.one_in(self.reliability):
            lost()
        else:
            request(dice, done=self.answering(dice, done, lost))

    def do_late(self, dice: Dice) -> bool:
        """Something arrives that was sent long ago: an answer, or requests for the second time."""
        if self.late and (dice.one_in(2) or not self.copies):
            self.late.pop(dice.below(len(self.late)))()
            return True
        first = dice.below(len(self.copies) + 1)
        again = self.copies[first : first + (1 if dice.one_in(2) else dice.below(BACKLOG))]
        for request in again:
            request(dice)
        return bool(again)

    def do_ask(self, dice: Dice) -> bool:
        """Questions arrive at a coordinator: one, or all that there are."""
        return _each(self.questions, self._ask_coordinator, dice)

    def _ask_coordinator(self, question: Question, dice: Dice) -> None:

        def arrive(dice: Dice, done: Callable[[TransactionRegistrationStatus], None]) -> None:
            coordinator = self.transactions.anyone(dice).service
            answer = coordinator.ask(question.transaction, question.participant, question.abort_cause)
            answer.add_done_callback(lambda future: done(future.result()))

        self.send(dice, arrive, question.answered, partial(question.answered, TransactionRegistrationStatus.UNKNOWN))

    def do_tell(self, dice: Dice) -> bool:
        """Decisions arrive at participants: one, or all that there are."""
        return _each(self.tells, self._tell_participant, dice)

    def _tell_participant(self, told: Told, dice: Dice) -> None:
        self.send(dice, partial(self._end, told), told.done, partial(told.done, LOST))

    def _end(self, told: Told, dice: Dice, done: Ended) -> None:
        if isinstance(told.participant, TransactionGroupParticipant):
            coordinator = self.offsets.anyone(dice).service
            if coordinator.state.value != "active":
                done(MOVED)
            else:
                self.run(coordinator.end_transaction(GROUP, told.transaction, committed=told.committed), done)
            return
        found = [log for log in self.outputs if log.key == told.participant]
        if found:
            found[0].anyone(dice).partition.end_transaction(told.transaction, told.committed, done)
        else:
            done(PenstockError(Reason.UNKNOWN_TOPIC, "it was deleted"))

    # ---- what happens to servers

    def do_replicate(self, dice: Dice) -> bool:
        """A log is written and replicated, or all are."""
        logs = [dice.choice(self.logs)] if dice.one_in(3) else self.logs
        return sum(log.replicate(dice) for log in logs) > 0

    def do_lead(self, dice: Dice) -> bool:
        """A log gets another leader."""
        log = self.transactions if dice.one_in(4) else dice.choice(self.logs)
        log.leader.image = self.image
        log.lead(dice)
        self.forget(log, FORMER)
        return True

    def forget(self, log: ReplicatedLog, keep: int = 0) -> None:
        """Former leaders learn that they were replaced."""
        while len(log.former) > keep:
            former = log.former.pop()
            former.lose()
            if former.service is not None:
                former.service.close(MOVED)

    def do_tick(self, dice: Dice) -> bool:
        """Time passes. Replaced leaders may learn of it, and what is late may arrive."""
        if dice.one_in(2):
            self.forget(dice.choice(self.logs))
        while self.late and not dice.one_in(4):
            self.late.pop(0)()
        self.wait(25.0 if dice.one_in(24) else dice.choice((0.2, 1.1)))
        return True

    def wait(self, seconds: float) -> None:
        """Let time pass, and tell all that it has."""
        self.scheduler.run_until(self.scheduler.now + seconds)
        self.loop.run(self._tick)

    def _tick(self) -> None:
        now_ms = monotonic_ms()
        for log in self.logs:
            for leader in (log.leader, *log.former):
                leader.partition.expire(now_ms)
                if leader.service is not None:
                    leader.service.tick(now_ms)

    def change(self, **metadata: Any) -> None:
        """The metadata changes. Only present leaders hear of it."""
        old, self.image = self.image, replace(self.image, **metadata)
        for log in (self.transactions, self.offsets):
            log.leader.service.on_image(old, self.image)

    def do_delete(self, dice: Dice) -> bool:
        """The second output is deleted."""
        if len(self.outputs) == 1 or not dice.one_in(3):
            return False
        log = self.outputs.pop()
        log.leader.lose()
        self.change(topics={key: topic for key, topic in self.image.topics.items() if key != log.key.topic_id})
        return True
