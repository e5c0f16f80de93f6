"""The life cycle of every coordinator: it loads its partition, serves, and is closed or fails. Loop thread only.

Invariants:

- Nothing is answered before the partition has been read up to the end found at election (rules 12, 17).
- An instance lives for one leader epoch and is closed when that ends. Its parts then let go of it, because a node
  rarely collects cycles of references.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from enum import Enum
from typing import Any

from penstock.node.partitions import AppendRequest, Done, Partition
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import StorageError

LOG = logging.getLogger(__name__)
LOAD_RETRY_S = 1.0
"""The pause after a failed read, if the leadership continues."""
PAUSE_S = 1.0
"""The delay between a fault and giving up the leadership, so that a recurring fault cannot keep other nodes busy."""


class CoordinatorState(Enum):
    """States of a coordinator."""

    LOADING = "loading"  # reads its log
    ACTIVE = "active"
    CLOSED = "closed"  # the leadership has ended, or nothing more can be appended in it


class BaseCoordinator(ABC):
    """The base of the group, transaction and queue coordinators: serves one partition in one leadership.

    A subclass ends its constructor by spawning the task that calls `_load_table` and then sets `state` to ACTIVE.
    """

    def __init__(self, partition: Partition, leader_epoch: int) -> None:
        self.partition = partition
        self.leader_epoch = leader_epoch
        self.began_ms = monotonic_ms()
        self.state = CoordinatorState.LOADING
        self._tasks: set[asyncio.Task[None]] = set()

    @abstractmethod
    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """The metadata changed, but this leadership continues."""

    @abstractmethod
    def tick(self, now_ms: int) -> None:
        """Called every few hundred ms. `now_ms`: monotonic time."""

    @abstractmethod
    def _stop_serving(self, error: PenstockError) -> None:
        """Close the log, and answer all waiting calls with `error`. Called once, and only if this has been ACTIVE."""

    def close(self, error: PenstockError) -> None:
        """Close the coordinator. All waiting calls get `error`."""
        if self.state is CoordinatorState.CLOSED:
            return
        old_state, self.state = self.state, CoordinatorState.CLOSED
        for task in self._tasks:
            task.cancel()
        if old_state is CoordinatorState.ACTIVE:
            self._stop_serving(error)

    def fail(self, fault: BaseException) -> None:
        """Close, and give up the leadership: something failed unexpectedly, because of a bug or lack of memory.

        Otherwise this coordinator would keep its partition but serve nobody. After the resignation another in-sync
        replica leads, or this one in a new leader epoch, and a new coordinator loads the log.
        """
        if self.state is CoordinatorState.CLOSED:
            return
        partition = self.partition
        LOG.critical("the coordinator of partition %s failed; a new leadership begins", partition.name, exc_info=fault)
        partition.note_fault()
        asyncio.get_running_loop().call_later(PAUSE_S, partition.give_up, self.leader_epoch)
        text = f"the coordinator of partition {partition.name} failed, so another one takes over; try again"
        try:
            self.close(PenstockError(Reason.LEADER_NOT_AVAILABLE, text))
        except Exception:
            LOG.exception("the failed coordinator of partition %s did not close properly", partition.name)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        # A cancelled task keeps its error until that is asked for, and the error's frames may hold the task in turn.
        with contextlib.suppress(asyncio.CancelledError):
            if (fault := task.exception()) is not None:
                self.fail(fault)

    async def _load_table[Table](
        self, load: Callable[[Partition, int], Awaitable[Table]], logger: logging.Logger
    ) -> Table | None:
        """Call `load` until it succeeds, and log its failures. Return None if the leadership has ended."""
        while True:
            try:
                return await load(self.partition, self.leader_epoch)
            except (PenstockError, StorageError) as error:
                if isinstance(error, PenstockError) and error.reason in {Reason.NOT_LEADER, Reason.STALE_LEADER_EPOCH}:
                    return None  # the owner closes it as soon as it sees the new leadership
                logger.warning("reading partition %s failed, trying again: %s", self.partition.name, error)
            await asyncio.sleep(LOAD_RETRY_S)

    def _append(self, request: AppendRequest, done: Done) -> None:
        self.partition.append_batch(request._replace(leader_epoch=self.leader_epoch), done)

    def _on_log_lost(self, error: PenstockError) -> None:
        """The outcome of an append is unknown, and only the next leadership can find it out."""
        text = f"the coordinator can no longer write to its log, so the next leader takes over: {error.message}"
        self.close(PenstockError(Reason.LEADER_NOT_AVAILABLE, text))
