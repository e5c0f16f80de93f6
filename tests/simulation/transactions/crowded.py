"""Worlds whose coordinators are always at their limit: they forget an id as soon as they may, within seconds.

So programs lose their ids in the middle of their work, and late messages arrive after that. A program that is told so
knows nothing of its last transaction, and begins again without taking the id from anybody. It may be fenced at any
time, because a late first request of a former process finds the id free.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from penstock.node.coordinators.transaction.coordinator import TransactionCoordinatorDependencies
from penstock.node.kafka.errors import ErrorCode
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.process.clock import wall_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.simulation.transactions.kafka_client import Attempt, KafkaProducer
from tests.simulation.transactions.kafka_world import KafkaWorld
from tests.simulation.transactions.logs import Leader
from tests.simulation.transactions.plan import Dice
from tests.simulation.transactions.programs import Program, Work
from tests.simulation.transactions.world import World

MOST_IDS = 2
"""With EVICTION_PERCENT at 0, even one is too many."""


class Crowded(World):
    """While the plan is played. Afterwards ids stay, so that the last programs can commit."""

    _is_crowded = True

    def _dependencies(self, leader: Leader) -> TransactionCoordinatorDependencies:
        wall = RetentionClock(wall_ms, lambda: self._is_crowded)
        keep_ms = self.scheduler.rng("keep").choice((1, 300, 3_000))
        return replace(super()._dependencies(leader), wall=wall, most_ids=MOST_IDS, keep_ms=keep_ms)

    def _settle(self) -> None:
        self._is_crowded = False
        super()._settle()


class CrowdedWorld(Crowded):
    """With programs that behave as the Python client does."""

    def _finished(self, work: Work, answer: Any) -> None:
        program = work.program
        if not isinstance(answer, PenstockError) or answer.reason is not Reason.UNKNOWN_TRANSACTIONAL_ID:
            super()._finished(work, answer)
        elif program.work is work:
            program.identity = program.work = program.position = program.takeover = None

    def _begun(self, program: Program, answer: Any) -> None:
        is_taken = isinstance(answer, PenstockError) and answer.reason is Reason.TRANSACTIONAL_ID_TAKEN
        if is_taken and program.identity is None and any(work.program is program for work in self.works):
            program.is_fenced = True
        else:
            super()._begun(program, answer)

    def facts(self) -> dict[str, int]:
        """See World."""
        return super().facts() | {"forgotten": len(self.observer.forgotten)}


class ForgottenProducer(KafkaProducer):
    """When its id is not known, it gives up its transaction and renews its epoch, as librdkafka does."""

    _is_forgotten = False

    def go_on(self, dice: Dice, begin: Callable[[], Attempt]) -> None:
        """See KafkaProducer."""
        if self._is_forgotten and not self._is_asking and self.attempt is not None:
            self._over(self.attempt, renews=True)
        self._is_forgotten &= self._is_asking
        super().go_on(dice, begin)

    def _check(self, api: str, code: int) -> bool:
        self.is_replaced = True
        self._is_forgotten |= code == ErrorCode.INVALID_PRODUCER_ID_MAPPING
        return code != ErrorCode.INVALID_PRODUCER_ID_MAPPING and super()._check(api, code)


class CrowdedKafkaWorld(Crowded, KafkaWorld):
    """With one of Kafka's producers."""

    client = ForgottenProducer


KINDS = (CrowdedWorld, CrowdedKafkaWorld)
