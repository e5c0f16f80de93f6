"""A world of transactions: real coordinators and partitions, and programs that read, write and commit.

Half of the worlds have one transactional id, which two programs take from each other. In the others each program has
its own, and the group says who reads the input. When the plan is over nothing fails any more: then everything must end,
and new programs must be able to commit.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.protocol.batch import ProducerStamp
from penstock.protocol.errors import PenstockError
from penstock.protocol.kafka_batch import header_of_kafka
from penstock.protocol.payload import to_kafka
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2, transaction_service_pb2
from tests.node.partitions.replica import request
from tests.simulation.kernel.scheduler import Scheduler
from tests.simulation.transactions.grouping import GROUP, owned_by
from tests.simulation.transactions.observer import Observer
from tests.simulation.transactions.plan import CALM, FAULTS, Dice, Plan
from tests.simulation.transactions.programs import Program, Work
from tests.simulation.transactions.servers import INPUT, OUTPUTS, READ, Servers
from tests.violation import Violation

PARTS, GROUP_PART = 3, 2
"""Each transaction has a part in each output, 0 and 1, and in the group."""
CALM_ROUNDS = 60
"""Without faults everything has ended after so many."""
ROUND_S = 4.0
TIMEOUT_MS = 20_000
LATE_ROUNDS = 2
"""Without faults a transaction is seen open for at most so many rounds after its timeout."""
_HOW = {
    True: transaction_service_pb2.TRANSACTION_OUTCOME_COMMIT,
    False: transaction_service_pb2.TRANSACTION_OUTCOME_ABORT,
}


class World(Servers):
    """`run` plays a plan to its end. Raises Violation."""

    def __init__(self, seed: int, *, record: bool = False) -> None:
        self.in_group = bool(seed % 2)
        self._instances = 0
        self.works: list[Work] = []
        self.steps = 0
        self._changes: list[int] = []
        """Of the logs, when they were last looked at."""
        self.faults: Counter[str] = Counter()
        scheduler = Scheduler(seed, record=record)
        self.programs = [self._new_program(place) for place in (0, 1)]
        self.programs[1].is_fenced = not self.in_group  # it begins later
        super().__init__(scheduler, self.programs[0].member_id)
        self.observer = Observer(self.transactions, self.offsets, self.outputs, self.works)

    def do_delete(self, dice: Dice) -> bool:
        """See Servers."""
        is_deleted = super().do_delete(dice)
        if is_deleted:
            self.observer.outputs.pop()
        return is_deleted

    # ---- programs

    def _new_program(self, place: int) -> Program:
        self._instances += 1
        name = f"t{place}" if self.in_group else "t"
        program = Program(place, self._instances, name)
        program.member_id = f"m{program.instance_id}" if self.in_group else ""
        return program

    def do_start(self, dice: Dice) -> bool:
        """A program starts anew. What the former process had sent may still arrive."""
        place = dice.below(2)
        self.programs[place] = self._new_program(place)
        self._init(self.programs[place], dice)
        return True

    def do_go(self, dice: Dice) -> bool:
        """A program does the next thing."""
        return self._go_on(dice.choice(self.programs), dice)

    def _go_on(self, program: Program, dice: Dice) -> bool:
        if program.is_fenced:
            return False
        if program.identity is None:
            self._init(program, dice)
        elif program.work is not None:
            return self._go_on_with(program.work, dice)
        elif self.in_group and self.owner != program.member_id:
            return False
        elif program.position is None:
            self._ask_position(program, dice)
        else:
            program.work = Work(len(self.works), program, program.identity, program.position, self.generation)
            self.works.append(program.work)
            self._send_parts(program.work, dice)
        return True

    def _go_on_with(self, work: Work, dice: Dice) -> bool:
        """Commit when everything is acknowledged. Until then repeat what is not, or give up."""
        if work.committing is None:
            if self._is_complete(work):
                work.committing = not dice.one_in(10)
            elif dice.one_in(40):
                work.committing = False
            elif dice.one_in(4):
                self._send_parts(work, dice)
                return True
            else:
                return False
        self._finish(work, dice)
        return True

    def _is_complete(self, work: Work) -> bool:
        return len(work.acked) == PARTS

    def _position_after(self, work: Work, *, committed: bool) -> int | None:
        """After an abort a program must ask where to read on. Some ask after a commit too."""
        return work.position + 1 if committed and work.program.number % 2 else None

    def _init(self, program: Program, dice: Dice) -> None:
        message = transaction_service_pb2.InitTransactionsRequest(
            transactional_id=program.transactional_id, instance_id=program.instance_id
        )
        message.timeout.FromMilliseconds(TIMEOUT_MS)
        if program.takeover is not None:
            message.takeover = program.takeover

        def arrive(dice: Dice, done: Any) -> None:
            self.run(self.transactions.anyone(dice).service.init(message), done)

        self.send(dice, arrive, partial(self._begun, program))

    def _begun(self, program: Program, answer: Any) -> None:
        if program not in self.programs or program.identity is not None:
            return
        if isinstance(answer, PenstockError):
            if answer.reason is Reason.TRANSACTIONAL_ID_TAKEN:
                program.takeover = int(answer.metadata["takeover"])
            return
        program.identity = TransactionKey(answer.producer_id, answer.producer_epoch)
        if any(one.identity == program.identity for one in self.programs if one is not program):
            raise Violation(f"identity: two programs have {program.identity}")
        if not self.in_group:  # the answer may be late, and a successor may be committing by now
            former = [one for one in self.works if one.identity < program.identity]
            self._must_show([one for one in former if self._is_committed(one)], "a program starts")

    def _is_committed(self, work: Work) -> bool:
        return self.observer.decisions.get(work.identity, False)

    def _must_show(self, works: list[Work], why: str) -> None:
        self.observer.look()
        self.observer.must_show(works, why)

    def _ask_position(self, program: Program, dice: Dice) -> None:
        """Read the committed offset, when no transaction can change it any more."""
        coordinator = dice.choice([*self.offsets.former, self.offsets.leader]).service
        if program.is_asking or coordinator.state.value != "active":
            return
        program.is_asking = True

        async def fetch() -> int:
            await coordinator.settled(GROUP, {READ}, 20.0)
            return self._committed(coordinator)

        def done(answer: Any) -> None:
            program.is_asking = False
            if not isinstance(answer, PenstockError) and program.position is None:
                program.position = answer

        self.run(fetch(), done)

    def _committed(self, coordinator: Any) -> int:
        offsets = coordinator.offsets(GROUP)
        return offsets[READ].offset if READ in offsets else 0

    # ---- transactions

    def _send_parts(self, work: Work, dice: Dice) -> None:
        """Some of them are sent later, with what must be repeated."""
        for part in range(PARTS):
            if part not in work.acked and not dice.one_in(5):
                self._send_part(work, part, dice)

    def _send_part(self, work: Work, part: int, dice: Dice) -> None:
        arrive = self._arrive_staged if part == GROUP_PART else self._arrive_batch

        def done(answer: Any) -> None:
            if not isinstance(answer, PenstockError):
                work.acked.add(part)

        self.send(dice, partial(arrive, work, part), done)

    def _arrive_batch(self, work: Work, part: int, dice: Dice, done: Any) -> None:
        if part >= len(self.outputs):  # it was deleted, so the program goes on without it
            done(None)
            return
        stamp = ProducerStamp(*work.identity, 0)
        leader = self.outputs[part].anyone(dice)
        try:
            batch = request(stamp, value=str(work.number).encode(), now_ms=leader.now_ms())
            if work.number % 2:  # as if a Kafka client had sent it
                payload = to_kafka(batch.payload, batch.header.record_count - 1).run()
                batch = batch._replace(payload=payload, header=header_of_kafka(payload))
            leader.partition.append_batch(batch._replace(is_named=work.program.names), done)
        except PenstockError as error:
            done(error)

    def _arrive_staged(self, work: Work, part: int, dice: Dice, done: Any) -> None:
        coordinator = self.offsets.anyone(dice).service
        if coordinator.state.value != "active":
            return
        message = group_service_pb2.StageOffsetsRequest(
            group_id=GROUP,
            member_id=work.program.member_id,
            generation=work.generation,
            sequence=work.number + 1 if self.in_group else 0,
            producer_id=work.identity.producer_id,
            producer_epoch=work.identity.producer_epoch,
            names_group=work.program.names,
        )
        message.offsets.add(topic_id=INPUT, partition=0, offset=work.position + 1)

        def staged(answer: Any) -> None:
            if not isinstance(answer, PenstockError) and not answer.results[0].HasField("error"):
                done(None)

        self.run(coordinator.stage(message), staged)

    def _finish(self, work: Work, dice: Dice) -> None:
        self._send_end(work, dice, partial(self._finished, work), committing=bool(work.committing))

    def _send_end(self, work: Work, dice: Dice, answered: Callable[[Any], None], *, committing: bool) -> None:
        message = transaction_service_pb2.EndTransactionRequest(
            transactional_id=work.program.transactional_id,
            producer_id=work.identity.producer_id,
            producer_epoch=work.identity.producer_epoch,
            outcome=_HOW[committing],
        )
        if work.program.names:
            message.group_ids.append(GROUP)
            for topic_id in OUTPUTS:
                message.partitions.add(topic_id=topic_id, partition=0)

        def arrive(dice: Dice, done: Any) -> None:
            self.run(self.transactions.anyone(dice).service.end(message), done)

        self.send(dice, arrive, answered)

    def _finished(self, work: Work, answer: Any) -> None:
        program = work.program
        if program.work is not work:
            return
        told = bool(work.committing)
        if not isinstance(answer, PenstockError):
            following, visible = TransactionKey(answer.producer_id, answer.producer_epoch), answer.visible
        elif answer.reason in {Reason.TRANSACTION_ABORTED, Reason.TRANSACTION_COMMITTED}:
            told = answer.reason is Reason.TRANSACTION_COMMITTED
            following = TransactionKey(int(answer.metadata["producer_id"]), int(answer.metadata["producer_epoch"]))
            visible = answer.metadata["visible"] == "true"
        elif answer.reason is Reason.PRODUCER_FENCED:
            program.identity, program.work, program.is_fenced = None, None, True
            return
        elif answer.reason in {Reason.INVALID_ARGUMENT, Reason.UNKNOWN_TRANSACTIONAL_ID}:
            raise Violation(f"refused: the end of transaction {work.number}: {answer.message}")
        else:
            return
        if self._is_committed(work) is not told:
            raise Violation(f"told: {told} about transaction {work.number}, but that was not decided")
        work.told = told
        program.identity, program.work = following, None
        if work.generation == self.generation:  # else it lost the input, and may have been given a later position
            program.position = self._position_after(work, committed=told)
        if visible and told:
            self._must_show([work], "a commit was answered")

    def do_operator(self, dice: Dice) -> bool:
        """An operator aborts whatever is there."""
        name = dice.choice(self.programs).transactional_id
        self.run(self.transactions.anyone(dice).service.abort(name))
        return True

    def do_grant(self, dice: Dice) -> bool:
        """The group gives the input to another program, as soon as nothing is in flight for it (rule 31)."""
        return self._grant(dice.choice(self.programs), dice)

    def _grant(self, program: Program, dice: Dice) -> bool:
        coordinator = self.offsets.leader.service
        if not self.in_group or self.owner == program.member_id or coordinator.state.value != "active":
            return False
        if READ in coordinator.membership.in_flight:
            if dice.one_in(2):
                coordinator.membership.removed = {self.owner: "is too slow"}
            return True
        self.owner, self.generation = program.member_id, self.generation + 1
        coordinator.membership.removed = {}
        self.change(groups=owned_by(self.owner, self.generation, READ))
        program.position = self._committed(coordinator)
        return True

    # ---- a run

    def facts(self) -> dict[str, int]:
        """Count what has happened."""
        told = [work.told for work in self.works]
        return {"transactions": len(told), "committed": told.count(True), "aborted": told.count(False), **self.faults}

    def play(self, plan: Plan) -> None:
        """Play a plan. Raises Violation."""
        for action in plan:
            self._step(action.kind, action.pick)
        self._settle()

    def _step(self, kind: str, pick: int) -> None:
        waiting = {"ask": self.questions, "tell": self.tells}.get(kind, True)
        if waiting and self.loop.run(getattr(self, f"do_{kind}"), Dice(pick)):
            self.steps += 1
            if kind in FAULTS:
                self.faults[kind] += 1
            self._turn()
            marks = [log.mark for log in self.logs]
            self.scheduler.trace(kind, marks, len(self.questions), len(self.tells), [one.told for one in self.works])

    def _turn(self) -> None:
        self.scheduler.run_until(self.scheduler.now + 0.001)
        if self.loop.errors:
            raise self.loop.errors[0]["exception"]
        changes = [log.changes for log in self.logs]
        if changes != self._changes:
            self._changes = changes
            self.loop.run(self.observer.look)

    # ---- the end

    def _settle(self) -> None:
        """Without faults everything ends, and the next transactions are committed. Then the logs must agree."""
        self.copies = []
        for log in self.logs:
            self.loop.run(self.forget, log)
        self._await_ends()
        for place in (0, 1) if self.in_group else (0,):
            self.commit(place)
        self._await_ends()
        for output in self.observer.outputs:
            positions = sorted(work.position for work in output.works)
            if positions != list(range(self.observer.offset)):
                raise Violation(f"torn: an output has {positions}, the committed offset is {self.observer.offset}")
        self.observer.must_show([one for one in self.works if self._is_committed(one)], "everything has ended")

    def commit(self, place: int = 0) -> None:
        """A new program commits a transaction, without faults."""
        self.programs = [self._new_program(one) for one in (0, 1)]
        self._calm("a new program cannot commit", partial(self._has_committed, self.programs[place]))

    def _calm(self, what: str, is_done: Callable[[], bool]) -> None:
        for _ in range(CALM_ROUNDS):
            for log in self.logs:
                self.loop.run(log.replicate)
            while self.questions or self.tells:
                self.loop.run(self.do_ask, CALM)
                self.loop.run(self.do_tell, CALM)
            while self.late:
                self.loop.run(self.late.pop())
            self._turn()
            if self.loop.run(is_done):
                return
            self.wait(ROUND_S)
        raise Violation(f"stuck: {what}")

    def _await_ends(self) -> None:
        """No program does anything, so each open transaction must time out."""
        seen_at: dict[tuple[int, int], float] = {}

        def have_ended() -> bool:
            coordinator, now = self.transactions.leader.service, self.scheduler.now
            for one in coordinator.summaries() if coordinator.state.value == "active" else ():
                if one.state == transaction_service_pb2.TRANSACTION_STATE_OPEN:
                    open_s = now - seen_at.setdefault((one.producer_id, one.producer_epoch), now)
                    if open_s > TIMEOUT_MS / 1000 + LATE_ROUNDS * ROUND_S:
                        raise Violation(f"late: the transaction of {one.transactional_id} is open for {open_s:.0f} s")
            return self._is_quiet()

        self._calm("a transaction never ends", have_ended)

    def _is_quiet(self) -> bool:
        """All transactions have ended, everywhere."""
        coordinator, group = self.transactions.leader.service, self.offsets.leader.service
        if coordinator.state.value != "active" or group.state.value != "active" or group.membership.in_flight:
            return False
        logs = [log.leader for log in self.outputs]
        return all(
            one.state == transaction_service_pb2.TRANSACTION_STATE_EMPTY for one in coordinator.summaries()
        ) and all(one.partition.last_stable_offset == one.partition.log_end_offset for one in logs)

    def _has_committed(self, program: Program) -> bool:
        """Do the next thing for this program. Return whether it has committed a transaction."""
        if program.work is None and any(one.program is program and one.told for one in self.works):
            return True
        if self.in_group and self.owner != program.member_id:
            self._grant(program, CALM)
        else:
            self._go_on(program, CALM)
        return False
