"""The order in which partitions of the same priority give jobs to the calls of one step. Pure."""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

from penstock.node.coordinators.queue.partition import Delivery, QueuePartition

_GIVE_AGAIN = partial(QueuePartition.give_ready, least_deliveries=1)


class Turns:
    """Partitions that take turns in one step. Redeliveries go first, and the waiting calls share the jobs."""

    __slots__ = ("_redelivering", "jobs_per_call", "partitions")

    def __init__(self, partitions: Sequence[QueuePartition], calls: int) -> None:
        available = sum(partition.at_hand + partition.unread for partition in partitions)
        self.jobs_per_call = max(1, -(-available // calls))  # rounded up
        self._redelivering = deque(partitions)
        self.partitions = deque(partitions)
        """Those that may have a further job at hand."""

    def give_again(self, delivery: Delivery) -> bool:
        """Add redeliveries to a delivery. Return whether one may be left."""
        _give_by_turns(self._redelivering, _GIVE_AGAIN, delivery)
        return bool(self._redelivering)

    def give(self, delivery: Delivery) -> None:
        """Add any jobs to a delivery."""
        _give_by_turns(self.partitions, QueuePartition.give_turn, delivery)


def _give_by_turns(
    turns: deque[QueuePartition], give: Callable[[QueuePartition, Delivery], bool], delivery: Delivery
) -> None:
    """Fill a delivery round-robin. A partition that has delivered goes last, and an exhausted one is removed."""
    while turns and delivery.jobs_left > 0:
        partition, before = turns[0], len(delivery.jobs)
        has_more = give(partition, delivery)
        if has_given := len(delivery.jobs) > before:
            offering = partition.queue.offering
            offering[partition] = offering.pop(partition)
            turns.rotate(-1)
        if has_more:
            return
        del turns[-1 if has_given else 0]
