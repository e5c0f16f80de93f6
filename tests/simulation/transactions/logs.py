"""Replicated logs that change their leaders. Replaced leaders go on as if they led, only nobody follows them."""

from collections.abc import Callable
from typing import Any

from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.node.process.clock import monotonic_ms
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import LogBatch, PartitionKey
from tests.node.partitions.replica import Replica
from tests.simulation.transactions.plan import Dice

Ask = Callable[[TransactionKey, Any, Callable[[TransactionRegistrationStatus], None]], None]
FORMER = 2
"""So many replaced leaders do not know it yet."""


class Leader(Replica):
    """The real partition, on the clock of the world. `service`: the coordinator that works on it, if any."""

    def __init__(self, key: PartitionKey, asks: Ask, **state: Any) -> None:
        self.key = key
        self._asks = asks
        self.service: Any = None
        self.image: MetadataImage | None = None
        """Set when it is replaced: it hears of no change any more."""
        super().__init__(**state)

    def now_ms(self) -> int:
        """See Replica."""
        return monotonic_ms()

    def ask(
        self, transaction: TransactionKey, participant: Any, answered: Callable[[TransactionRegistrationStatus], None]
    ) -> None:
        """See TransactionRegistrar."""
        self._asks(transaction, participant, answered)


class ReplicatedLog:
    """`serve` makes the coordinator that works on a leader's partition."""

    def __init__(self, key: PartitionKey, asks: Ask, serve: Callable[[Leader], Any] = lambda leader: None) -> None:
        self.key = key
        self.mark = 0
        """Below this everything is committed."""
        self.changes = 0
        """Rises whenever there may be something new to read."""
        self._asks = asks
        self._serve = serve
        self.former: list[Leader] = []
        self.leader = Leader(key, asks)
        self.leader.service = serve(self.leader)

    def anyone(self, dice: Dice) -> Leader:
        """The leader, or sometimes one that does not know that it was replaced."""
        return dice.choice(self.former) if self.former and dice.one_in(4) else self.leader

    def replicate(self, dice: Dice | None = None) -> bool:
        """Write what is to be written. The followers fetch up to some offset; without dice: everything."""
        leader = self.leader
        if leader.queue:
            leader.flush()
        log = leader.partition.shell.leading().log
        missing = log.durable_end - log.high_watermark
        if missing <= 0 and self.mark == log.high_watermark:
            return False
        leader.fetch(log.durable_end - (dice.below(missing + 1) if dice is not None and dice.one_in(4) else 0))
        self.mark = max(self.mark, leader.partition.high_watermark)
        self.changes += 1
        return True

    def lead(self, dice: Dice) -> None:
        """A follower takes over. It has all that is committed, perhaps more, and may not know how much."""
        former, end = self.leader, self.leader.log.state.log_end_offset
        end -= dice.below(end - self.mark + 1)
        noted = self.mark - (dice.below(self.mark + 1) if dice.one_in(2) else 0)
        epoch = former.partition.leader_epoch + 1
        self.leader = Leader(self.key, self._asks, image=former.disk.copy(), leader_epoch=epoch, end=end, mark=noted)
        self.former.insert(0, former)
        self.leader.service = self._serve(self.leader)

    def committed(self, offset: int) -> list[LogBatch]:
        """Return what is committed from an offset on."""
        return self.leader.log.read(offset, self.mark, 1 << 30) if offset < self.mark else []
