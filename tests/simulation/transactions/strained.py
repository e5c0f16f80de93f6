"""Worlds whose coordinators meet what is rare in the others, while the plan is played.

New producer ids come late or not at all, and half of them are given up at a takeover. Coordinators write their tables
again, as after a gap in their logs. An output is deleted while transactions end in it; in some worlds, transactions
have too many participants until then. Programs that wait for a commit also ask for an abort.
"""

import asyncio
from dataclasses import replace
from functools import partial
from typing import Any

from penstock.node.coordinators.transaction.coordinator import (
    TransactionCoordinator,
    TransactionCoordinatorDependencies,
)
from penstock.node.coordinators.transaction.records import TransactionStateTable
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.simulation.transactions.kafka_world import KafkaWorld
from tests.simulation.transactions.logs import Leader
from tests.simulation.transactions.plan import Dice
from tests.simulation.transactions.programs import Work
from tests.simulation.transactions.world import PARTS, World
from tests.violation import Violation


class Strained(World):
    """What is the same for all producers."""

    _is_strained = True

    def __init__(self, seed: int, *, record: bool = False) -> None:
        super().__init__(seed, record=record)
        self.chance = self.scheduler.rng("strain")

    def _dependencies(self, leader: Leader) -> TransactionCoordinatorDependencies:
        return replace(super()._dependencies(leader), is_own_producer_id=lambda producer_id: producer_id % 2 == 1)

    async def _new_producer_id(self, remainder: int, partitions: int) -> int:
        if self._is_strained:
            await asyncio.sleep(self.chance.choice((0, 0, 0.01)))
            if self.chance.random() < 0.3:
                self.faults["no producer id"] += 1
                raise PenstockError(Reason.NO_CONTROLLER, "no controller is known")
        return await super()._new_producer_id(remainder, partitions)

    def do_tick(self, dice: Dice) -> bool:
        """See Servers."""
        if self.chance.random() < 0.5:
            self.faults["gap"] += 1
            self.chance.choice((self.transactions, self.offsets)).leader.partition.has_new_gap = True
        return super().do_tick(dice)

    def _settle(self) -> None:
        self._is_strained = False
        super()._settle()


class NarrowCoordinator(TransactionCoordinator):
    """A transaction may have only one output and the group."""

    def _start_serving(self, table: TransactionStateTable) -> None:
        super()._start_serving(table)
        self._transitions._most_participants = PARTS - 1


class StrainedWorld(Strained):
    """With programs that behave as the Python client does."""

    def __init__(self, seed: int, *, record: bool = False) -> None:
        self._is_narrow = seed % 3 == 0
        super().__init__(seed, record=record)

    def _new_coordinator(self, leader: Leader) -> TransactionCoordinator:
        kind = NarrowCoordinator if self._is_narrow else TransactionCoordinator
        return kind(leader.partition, leader.partition.leader_epoch, self._dependencies(leader))

    def do_tell(self, dice: Dice) -> bool:
        """See Servers."""
        if self._is_strained and self.chance.random() < 0.1 and self.do_delete(dice):
            self.faults["delete"] += 1
        return super().do_tell(dice)

    def _finish(self, work: Work, dice: Dice) -> None:
        super()._finish(work, dice)
        if self._is_strained and work.committing and self.chance.random() < 0.1:
            self._send_end(work, dice, partial(self._aborted, work), committing=False)

    def _aborted(self, work: Work, answer: Any) -> None:
        is_refused = isinstance(answer, PenstockError)
        if not is_refused or answer.reason is Reason.TRANSACTION_COMMITTED:
            self.faults["abort after commit"] += is_refused
            if self._is_committed(work) is not is_refused:
                raise Violation(f"told: {answer} about the abort of transaction {work.number}")

    def _settle(self) -> None:
        while self._is_narrow and len(self.outputs) > 1:
            self.loop.run(self.do_delete, Dice(self.chance.getrandbits(32)))
        super()._settle()


class StrainedKafkaWorld(Strained, KafkaWorld):
    """With one of Kafka's producers."""


KINDS = (StrainedWorld, StrainedKafkaWorld)
