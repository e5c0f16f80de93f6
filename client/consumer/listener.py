"""The interfaces for taking part in rebalances: the application's listener, and `Consumer.process`."""

from collections.abc import Awaitable, Mapping
from typing import Protocol

from penstock.client.consumer.callables import check_runs
from penstock.client.records import CommitPoint, TopicPartition


class RebalanceListener:
    """Callbacks for changes of the member's partitions. Subclass it. In the asyncio consumer they may be `async`.

    The methods run inside poll, iteration and process: one at a time, in the order of the changes, and before records
    of newly assigned partitions are given out. Their exceptions are raised there. They may commit, seek, pause and ask
    for positions, also for partitions that are being given up. They are not called for partitions that were given up
    again before the application next asked for records.
    """

    def on_assigned(self, partitions: tuple[TopicPartition, ...]) -> Awaitable[None] | None:
        """The member reads these partitions from now on, besides those that it had."""

    def on_revoked(self, partitions: tuple[TopicPartition, ...]) -> Awaitable[None] | None:
        """The member gives these partitions up when this returns. Until then it can finish its work and commit."""

    def on_lost(self, partitions: tuple[TopicPartition, ...]) -> Awaitable[None] | None:
        """The member has lost these partitions, and others may have them already. Commits for them fail."""


def check_listener(listener: RebalanceListener | None) -> None:
    """Raise InvalidRequestError if a method of the listener would never run."""
    for name in ("on_assigned", "on_revoked", "on_lost"):
        check_runs(f"the listener's {name}", getattr(listener, name, None), is_awaited=True)


class RevocationDrainer(Protocol):
    """A handler of records in the background that finishes them before a partition is given up: `Consumer.process`."""

    @property
    def is_stopping(self) -> bool:
        """Whether it takes no more records."""

    async def drain(self, partitions: tuple[TopicPartition, ...]) -> Mapping[TopicPartition, int | CommitPoint]:
        """Finish the records of these partitions. Return the offsets to commit before the partitions are released.

        No more records of them are given out. Polling goes on with the other partitions. This is cancelled if the
        partitions are lost before it returns.
        """

    def lost(self, partitions: tuple[TopicPartition, ...]) -> None:
        """The member has lost these partitions. Is called immediately, on the event loop."""
