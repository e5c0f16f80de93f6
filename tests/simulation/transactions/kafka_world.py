"""A world of transactions with one of Kafka's producers, which keeps its epoch.

It writes some records to each of two outputs, mostly an offset to the group, and commits or aborts. Its requests pass
through the real handlers of two nodes. Connections get stuck: the producer repeats its requests on others, and much
later the first ones arrive. A process that is replaced may go on beside its successor. In the end, each transaction
that it was told is committed must be read whole, once and in order, and nothing of the others. The group's offset only
rises, and only to those of committed transactions.
"""

from collections import Counter
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from penstock.node.process.clock import monotonic_ms
from penstock.protocol.batch import read as read_records
from penstock.protocol.payload import record_batch_of
from penstock.raft.metadata.command import KAFKA_LEVEL
from tests.node.partitions.replica import COMMITTED
from tests.simulation.transactions.grouping import GROUP
from tests.simulation.transactions.kafka_client import (
    COORDINATOR,
    GROUP_COORDINATOR,
    RECORDS,
    TIMEOUT_MS,
    Attempt,
    KafkaProducer,
)
from tests.simulation.transactions.kafka_nodes import NODES, Connection, KafkaNode
from tests.simulation.transactions.observer import finish
from tests.simulation.transactions.plan import CALM, Dice
from tests.simulation.transactions.servers import READ
from tests.simulation.transactions.world import CALM_ROUNDS, World
from tests.violation import Violation

ID = "t"
STUCK = 6
"""So many connections deliver late."""
GETS_STUCK = {GROUP_COORDINATOR: 3, 0: 10, COORDINATOR: 40}
"""One of so many times that requests could arrive, by the connection's purpose."""


class Route(NamedTuple):
    """What a process has a connection for."""

    process: int
    node: int
    purpose: int
    """One of the coordinators, or 0 for batches or for all requests."""


class KafkaWorld(World):
    """See the module. The coordinators, partitions and messages between them are those of the other worlds."""

    client = KafkaProducer

    def __init__(self, seed: int, *, record: bool = False) -> None:
        super().__init__(seed, record=record)
        self.image = replace(self.image, feature_level=KAFKA_LEVEL)
        chance = self.scheduler.rng("nodes")
        self.nodes = [KafkaNode(number, self.logs, lambda: self.image, chance) for number in range(NODES)]
        self.attempts: list[Attempt] = []
        self._open: dict[Route, Connection] = {}
        self._is_brisk = seed // 4 % 2 == 1
        """More happens between two faults, so what is late arrives several transactions later."""
        self._shares_connections = seed // 8 % 2 == 1
        """A process has one connection to a node for all its requests, as Java's client has."""
        self._processes = 0
        self._replaced: KafkaProducer | None = None
        """A former process that goes on."""
        self._offsets = [0]
        """Those that the group has had, in order."""
        self._stuck: list[Connection] = []
        self._is_excused = False
        """Somebody has aborted the producer's transaction."""
        self.producer = self._new_producer()
        self.observer = self  # type: ignore[assignment]

    # ---- the producer

    def _new_producer(self) -> KafkaProducer:
        self._is_excused, self._first = False, len(self.attempts)
        self._processes += 1
        return self.client(ID, len(self.outputs), partial(self._send, self._processes), self._may_abort)

    def _may_abort(self) -> bool:
        """Whether the producer may be told that its transaction was aborted."""
        now_ms = monotonic_ms()
        return self._is_excused or any(
            (attempt.ended_ms or now_ms) - attempt.began_ms >= TIMEOUT_MS for attempt in self.attempts[self._first :]
        )

    def _begin(self, dice: Dice) -> Attempt:
        number = len(self.attempts)
        records = [
            [f"{number}.{partition}.{place}".encode() for place in range(dice.below(RECORDS) + 1)]
            for partition in range(len(self.outputs))
        ]
        offset = None if dice.one_in(2) else number + 1
        self.attempts.append(Attempt(number, records, offset, began_ms=monotonic_ms()))
        return self.attempts[-1]

    def _send(self, process: int, api: str, partition: int, message: Any, answered: Any) -> None:
        log = {COORDINATOR: self.transactions, GROUP_COORDINATOR: self.offsets, **dict(enumerate(self.outputs))}[
            partition
        ]
        purpose = 0 if self._shares_connections else min(partition, 0)
        place = Route(process, log.leader.partition.leader_epoch % NODES, purpose)
        connection = self._open.get(place)
        if connection is None:
            connection = self._open[place] = self.nodes[place.node].connect()
        connection.send(api, message, answered)

    def _give_up(self, place: Route) -> None:
        """The producer gets no answer on a connection."""
        connection = self._open.pop(place)
        self._stuck = [one for one in (*self._stuck, connection) if one.sent][-STUCK:]
        connection.give_up()

    # ---- steps

    def _step(self, kind: str, pick: int) -> None:
        """See World."""
        super()._step(kind, pick)
        if self._is_brisk and kind in {"go", "replicate"}:
            for number, more in enumerate(("ask", "tell", "replicate", "go"), 1):
                super()._step(more, pick + number)

    def do_go(self, dice: Dice) -> bool:
        """The producer does the next thing, or requests arrive."""
        for producer in filter(None, (self.producer, self._replaced)):
            producer.go_on(dice, partial(self._begin, dice))
        for place in sorted(self._open):
            if self._open[place].sent and dice.one_in(GETS_STUCK[place.purpose]):
                self._give_up(place)
            elif not dice.one_in(4):
                self._arrive(self._open[place], dice)
        if self._stuck and dice.one_in(8):
            self._arrive(self._stuck[-1], dice)
        return True

    def _arrive(self, connection: Connection, dice: Dice) -> None:
        """Some of the requests arrive that were sent."""
        for _ in range(dice.below(6) + 1):
            connection.arrive()

    def do_late(self, dice: Dice) -> bool:
        """A connection gets stuck, or what has been stuck for long arrives. Or a message between servers does."""
        if self._open and dice.one_in(4):
            self._give_up(dice.choice(sorted(self._open)))
            return True
        waiting = [connection for connection in self._stuck if connection.sent]
        if waiting and dice.one_in(2):
            self._arrive(dice.choice(waiting), dice)
            return True
        return super().do_late(dice)

    def do_start(self, dice: Dice) -> bool:
        """The program starts anew."""
        for place in sorted(self._open):
            self._give_up(place)
        self._replaced, self.producer = None, self._new_producer()
        return True

    def do_operator(self, dice: Dice) -> bool:
        """An operator aborts whatever is there."""
        self._is_excused = True
        self.run(self.transactions.anyone(dice).service.abort(ID))
        return True

    def do_grant(self, dice: Dice) -> bool:
        """The program gets a second process. The first has begun before, so it is the one that must end."""
        if self.producer.kept is None or self.producer.attempt is None or not dice.one_in(2):
            return False
        for place in sorted(self._open):
            if place.process != self._processes:
                self._give_up(place)
        self._replaced, self.producer = self.producer, self._new_producer()
        self._replaced.is_replaced = True
        return True

    def do_delete(self, dice: Dice) -> bool:
        """Both outputs stay."""
        return False

    # ---- what is checked

    def facts(self) -> dict[str, int]:
        """See World."""
        told = [attempt.told for attempt in self.attempts]
        return {"transactions": len(told), "committed": told.count(True), "aborted": told.count(False), **self.faults}

    def look(self) -> None:
        """See Observer. The records are compared in the end."""
        coordinator = self.offsets.leader.service
        found = coordinator.offsets(GROUP).get(READ) if coordinator.state.value == "active" else None
        if found is not None and found.offset != self._offsets[-1]:
            self._offsets.append(found.offset)

    def _settle(self) -> None:
        """See World."""
        self.copies, self._stuck = [], []
        self._shares_connections = False  # a connection delivers one batch in a round, and rounds are seconds apart
        for node in self.nodes:
            node.calm()
        for log in self.logs:
            self.loop.run(self.forget, log)
        for _ in range(2):
            self.loop.run(self.do_start, CALM)
            first = len(self.attempts)
            self._calm("a new producer cannot commit", partial(self._has_committed, first))
        self._await_ends()
        self.loop.run(self._compare)

    def _has_committed(self, first: int) -> bool:
        """Do all that can be done now."""
        for _ in range(CALM_ROUNDS):
            self.producer.go_on(CALM, partial(self._begin, CALM))
            for connection in list(self._open.values()):
                while connection.arrive():
                    pass
        return any(attempt.told for attempt in self.attempts[first:])

    def _compare(self) -> None:
        shown = [self._read(partition) for partition in range(len(self.outputs))]
        for values in shown:
            twice = [value for value, count in Counter(values).items() if count > 1]
            if twice:
                raise Violation(f"doubled: {twice}")
        for attempt in self.attempts:
            mark = b"%d." % attempt.number
            found = [[value for value in values if value.startswith(mark)] for values in shown]
            is_whole, is_shown = found == attempt.records, any(found)
            if attempt.told and not is_whole:
                raise Violation(f"torn: {attempt.records} were delivered and committed, but {found} are read")
            if is_shown and (not is_whole or not attempt.asked):
                raise Violation(f"torn: of a transaction that was asked to end with {attempt.asked}, {found} are read")
            if attempt.offset in self._offsets and not is_shown:
                raise Violation(f"skipped: offset {attempt.offset} was committed, and its transaction was not")
        self.look()
        due = max(attempt.offset or 0 for attempt in self.attempts if attempt.told)
        if self._offsets != sorted(self._offsets) or self._offsets[-1] < due:
            raise Violation(f"doubled: the group's offsets were {self._offsets}, and {due} was committed")

    def _read(self, partition: int) -> list[bytes]:
        batches = finish(self.outputs[partition].leader.read(COMMITTED))
        return [
            record.value
            for batch in batches
            if batch.header.record_count
            for record in read_records(record_batch_of(batch.payload))
        ]
