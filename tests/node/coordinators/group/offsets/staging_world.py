"""Two programs that read one partition, and commit their positions in transactions, under all kinds of failures.

The coordinators of the group are the real ones, over a log that the world keeps. Requests arrive late, twice or never.
Coordinators are replaced, with or without their last append. The partition changes its owner as rule 31 allows. The
coordinator of the transactions is a small model: it decides once, and repeats the end until the group has it.

    T1  each committed offset is the former one plus 1: no record is processed twice or skipped
    T2  what was committed for its program is committed in the group when the end is acknowledged
    T3  when the failures are over, every transaction ends, also those of programs that are gone
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from penstock.node.coordinators.group.offsets.offsets_log import build_table
from penstock.node.coordinators.group.offsets.records import OffsetCommitRecord
from penstock.node.coordinators.group.offsets.staging_rules import ASK_AGAIN_MS
from penstock.node.coordinators.internal_log.log import Latest, collect_latest
from penstock.node.partitions import AppendRequest
from penstock.node.partitions.transaction_ports import (
    Participant,
    TransactionKey,
    TransactionRegistrar,
    TransactionRegistrationStatus,
)
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition
from penstock.storage import LogBatch
from tests.node.coordinators.group.offsets.staging_stand import (
    APPENDED,
    TOPIC,
    Answer,
    Stand,
    reasons,
    records_in,
    turn,
)
from tests.violation import Violation

STEPS = 200
FAIR_ROUNDS = 60
PARTITION = GroupPartition(TOPIC, 0)
NOT_OWNED = PenstockError(Reason.PARTITION_NOT_OWNED, "another member has it")
GONE = PenstockError(Reason.NOT_COORDINATOR, "another node coordinates the group")
UNKNOWN = PenstockError(Reason.OUTCOME_UNKNOWN, "the leadership ended")


@dataclass
class Decided:
    """The transactional id of one program, at its coordinator."""

    epoch: int = 0
    is_registered: bool = False
    decision: bool | None = None
    """True: to commit. None: not decided."""
    last: bool = False
    """How the former transaction ended."""


@dataclass
class Program:
    """A member of the group that commits its position in transactions."""

    name: str
    producer_id: int
    grant: int = 0
    """The generation in which it got the partition, as it knows."""
    is_alive: bool = True
    sequence: int = 0
    transaction: TransactionKey | None = None
    input: int = 0
    answers: list[Answer] = field(default_factory=list)


@dataclass
class Request:
    """A StageOffsets request on its way. It may be delivered several times."""

    program: Program
    transaction: TransactionKey
    grant: int
    sequence: int
    offset: int


class WorldRegistrar(TransactionRegistrar):
    """Questions to the coordinator of the transactions. They are delivered when the world likes."""

    def __init__(self, world: StagingWorld) -> None:
        self.world = world

    def ask(
        self,
        transaction: TransactionKey,
        participant: Participant,
        answered: Callable[[TransactionRegistrationStatus], None],
    ) -> None:
        del participant
        self.world.questions.append((transaction, answered))

    def abort(self, transaction: TransactionKey, participant: Participant, cause: str) -> None:
        del participant, cause
        self.world.decide(transaction, committed=False)


class Coordinator(Stand):
    """The group's coordinator in one leadership. Who may commit is known to the world."""

    def __init__(self, world: StagingWorld) -> None:
        self.world = world
        latest: Latest = {}
        collect_latest(latest, world.log)
        super().__init__(build_table(latest), WorldRegistrar(world))

    def check_commit(
        self, group_id: str, member_id: str, generation: int, partitions: Sequence[GroupPartition]
    ) -> list[PenstockError | None]:
        del group_id
        is_owner = member_id == self.world.owner.name and generation == self.world.grant
        return [None if is_owner else NOT_OWNED for _ in partitions]

    def commit_ended(self, group_id: str, partitions: Sequence[GroupPartition]) -> None:
        del group_id
        self.in_flight.ended(partitions)

    def removals(self, group_id: str) -> dict[str, str]:
        del group_id
        return {program.name: "is gone" for program in self.world.programs if not program.is_alive}


class StagingWorld:
    """One method for each kind of step. Only the given generator draws random values."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.has_sequences = rng.random() < 0.5
        self.haste = rng.choice((0.3, 0.6, 0.9))
        self.log: list[LogBatch] = []
        self.questions: list[tuple[TransactionKey, Callable[[TransactionRegistrationStatus], None]]] = []
        self.requests: list[Request] = []
        self.ids = {16: Decided(), 32: Decided()}
        self.ends: list[tuple[TransactionKey, bool, asyncio.Task[None]]] = []
        self.programs = [Program("a", 16), Program("b", 32)]
        self.owner = self.programs[0]
        self.grant = self.owner.grant = 1
        self.offset = 0
        self.coordinator = Coordinator(self)
        self.committed = 0

    # ---- the log and its leaders

    def append(self, request: AppendRequest) -> None:
        """The high watermark passes a batch."""
        base = self.log[-1].last_offset + 1 if self.log else 0
        last = base + request.header.record_count - 1
        self.log.append(LogBatch(base, last, 7, request.now_ms, request.header, request.payload))
        for record in records_in(request):
            if isinstance(record, OffsetCommitRecord) and record.commit is not None:
                if record.commit.offset != self.offset + 1:
                    raise Violation(f"T1 offset {record.commit.offset} is committed after {self.offset}")
                self.offset = record.commit.offset
                self.committed += 1

    async def replicate(self) -> None:
        """The append under way is committed."""
        if self.coordinator.appends:
            request, done = self.coordinator.appends.pop()
            self.append(request)
            done(APPENDED)
            await turn()

    async def elect(self, *, keeps: bool) -> None:
        """Another node coordinates the group, with or without the append that was under way."""
        former = self.coordinator
        appends, former.appends = former.appends, []
        for request, done in appends:
            if keeps:
                self.append(request)
            done(UNKNOWN)
        former.log.close(GONE)
        former.staging.close()
        former.committer.close(GONE)
        await turn()
        self.coordinator = Coordinator(self)
        await turn()

    # ---- the programs

    def begin(self, program: Program) -> None:
        """Read the next record, process it, and stage the position after it."""
        known = self.ids[program.producer_id]
        if not program.is_alive or program.transaction is not None or known.decision is not None:
            return
        if not program.grant or PARTITION in self.coordinator.in_flight:  # FetchOffsets waits until all is settled
            return
        program.transaction = TransactionKey(program.producer_id, known.epoch)
        program.input = self.coordinator.committed().get(0, 0)
        program.sequence += 1
        program.answers = []
        sequence = program.sequence if self.has_sequences else 0
        self.requests.append(Request(program, program.transaction, program.grant, sequence, program.input + 1))

    async def deliver(self, request: Request) -> None:
        """A request arrives, for the first time or again."""
        answer = self.coordinator.stage(
            request.transaction,
            {0: request.offset},
            sequence=request.sequence,
            member_id=request.program.name,
            generation=request.grant,
        )
        if request.program.transaction == request.transaction:
            request.program.answers.append(answer)
        await turn()

    def finish(self, program: Program, *, commits: bool) -> None:
        """End the transaction. It can be committed only when its offsets are staged."""
        if program.transaction is None or not program.is_alive:
            return
        results = [reason for answer in program.answers if answer.done() for reason in reasons(answer)]
        if None not in results and results:
            program.grant = 0 if Reason.PARTITION_NOT_OWNED in results else program.grant
            commits = False
        if None in results or not commits:
            self.decide(program.transaction, committed=commits)

    def learn(self, program: Program) -> None:
        """The program hears how its transaction ended, perhaps before the group shows it."""
        known, transaction = self.ids[program.producer_id], program.transaction
        if transaction is not None and (known.epoch > transaction.producer_epoch or known.decision is not None):
            program.transaction = None

    def move(self) -> None:
        """The partition changes its owner, unless an offset is in flight (rule 31). The former one may not know yet."""
        if PARTITION not in self.coordinator.in_flight:
            self.grant += 1
            self.owner = self.rng.choice(self.programs)
            self.owner.grant = self.grant

    # ---- the coordinator of the transactions

    def decide(self, transaction: TransactionKey, *, committed: bool) -> None:
        """The first decision stands."""
        known = self.ids[transaction.producer_id]
        if known.epoch != transaction.producer_epoch or known.decision is not None:
            return
        if known.is_registered:
            known.decision = committed
        else:
            self._end(known, committed=committed)

    def _end(self, known: Decided, *, committed: bool) -> None:
        known.epoch += 1
        known.last, known.is_registered, known.decision = committed, False, None

    def answer(self, at: int) -> None:
        """Answer a question of the group's coordinator."""
        transaction, answered = self.questions.pop(at)
        answered(self._standing(transaction))

    def _standing(self, transaction: TransactionKey) -> TransactionRegistrationStatus:
        known = self.ids[transaction.producer_id]
        if transaction.producer_epoch < known.epoch:
            return TransactionRegistrationStatus.ABORTED
        if transaction.producer_epoch > known.epoch:
            return TransactionRegistrationStatus.UNKNOWN
        if known.decision is None:
            known.is_registered = True
            return TransactionRegistrationStatus.REGISTERED
        return (
            TransactionRegistrationStatus.COMMITTED
            if known.decision and known.is_registered
            else TransactionRegistrationStatus.ABORTED
        )

    async def tell_end(self, producer_id: int) -> None:
        """Tell the group how a transaction ended, for the first time or again."""
        known = self.ids[producer_id]
        if known.decision is not None:
            transaction = TransactionKey(producer_id, known.epoch)
            ended = self.coordinator.end(transaction, committed=known.decision)
            self.ends.append((transaction, known.decision, ended))
            await turn()

    def hear_acknowledgements(self) -> None:
        """Take the group's answers. When it has the end, the next transaction can begin."""
        for told in [told for told in self.ends if told[2].done()]:
            self.ends.remove(told)
            transaction, committed, ended = told
            known = self.ids[transaction.producer_id]
            if ended.exception() is None and known.epoch == transaction.producer_epoch and known.decision is not None:
                program = next(one for one in self.programs if one.producer_id == transaction.producer_id)
                if committed and self.offset <= program.input:
                    raise Violation(f"T2 {transaction} is committed, but its offset {program.input + 1} is not")
                self._end(known, committed=committed)

    # ---- a run

    async def run(self) -> None:
        """Run a random schedule, and then a fair one."""
        for _ in range(STEPS):
            await self.step()
        await self.be_fair()

    async def step(self) -> None:
        """Do one thing: the next one that a program needs, or any."""
        rng = self.rng
        program = rng.choice(self.programs)
        if rng.random() < self.haste:
            await self.advance(program)
            return
        request = rng.choice(self.requests[-4:]) if self.requests else None
        acts: list[tuple[Callable[[], Awaitable[None] | None], int]] = [
            (lambda: None if request is None else self.deliver(request), 12),
            (lambda: self.answer(rng.randrange(len(self.questions))) if self.questions else None, 8),
            (self.replicate, 8),
            (lambda: self.finish(program, commits=rng.random() < 0.7), 4),
            (lambda: self.learn(program), 6),
            (lambda: self.tell_end(program.producer_id), 12),
            (self.hear_acknowledgements, 4),
            (lambda: self.coordinator.staging.tick(monotonic_ms() + rng.choice((0, ASK_AGAIN_MS))), 4),
            (self.move, 8),
            (lambda: self.elect(keeps=rng.random() < 0.5), 4),
        ]
        done = rng.choices([act for act, _ in acts], [weight for _, weight in acts])[0]()
        if done is not None:
            await done
        await turn()

    async def advance(self, program: Program) -> None:
        """Do what the program's transaction waits for."""
        if program.transaction is None:
            self.begin(program)
            if program.transaction is None:
                await self.tell_end(program.producer_id)
                await self.replicate()
                self.hear_acknowledgements()
        elif not program.answers:
            await self.deliver(next(one for one in reversed(self.requests) if one.program is program))
        elif not any(answer.done() for answer in program.answers):
            await self.replicate()
            if self.questions:
                self.answer(0)
        else:
            self.finish(program, commits=True)
            self.learn(program)
        await turn()

    async def be_fair(self) -> None:
        """No more failures, and one program is gone for ever. All that it left open must end."""
        self.rng.choice(self.programs).is_alive = False
        self.requests.clear()
        for _ in range(FAIR_ROUNDS):
            while self.questions:
                self.answer(0)
            await turn()
            await self.replicate()
            for program in self.programs:
                self.finish(program, commits=False)
                self.learn(program)
                await self.tell_end(program.producer_id)
                await self.replicate()
            self.hear_acknowledgements()
            self.coordinator.staging.tick(monotonic_ms() + ASK_AGAIN_MS)
        left = list(self.coordinator.table.staged.open_transactions())
        if left or self.coordinator.in_flight:
            raise Violation(f"T3 {left} never ended; in flight: {bool(self.coordinator.in_flight)}")


async def run(seed: int) -> StagingWorld:
    """Run the schedule of a seed."""
    world = StagingWorld(random.Random(seed))
    await world.run()
    for _, _, task in world.ends:
        task.cancel()
    return world
