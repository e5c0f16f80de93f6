"""Connects a node's store with its writer, and records the start and the clean stop of each run.

Each run of the process draws a random "start id". The store keeps the recent ones and the node registers with them, so
that the controller can tell a restart from a store that was put back to an older state (rule 27 of
docs/internals/replication-rules.md). The store's "room" is its disk space.
"""

from collections.abc import Callable, Iterable, Sequence

from penstock.node.cluster.vitals.conditions import HealthCondition, of_reserve, of_segments
from penstock.node.partitions.replicas import WriteOutcomeDispatcher
from penstock.node.parts.context import NodeContext
from penstock.node.parts.subsystem import BrokerStartError, Subsystem
from penstock.storage import Committer, ForgetStarts, Outcome, RecordStart, Store
from penstock.storage.disk_space import DiskSpaceState


class StorageSubsystem(Subsystem):
    """An open store and its running writer. Raises BrokerStartError. Whoever has opened the store closes it."""

    def __init__(
        self, node: NodeContext, store: Store, committer: Committer, on_outcomes: Callable[[Sequence[Outcome]], None]
    ) -> None:
        config, platform = node.config, node.platform
        self._node_id = config.node_id
        self._deliver = on_outcomes
        self.store = store
        self.clean = platform.clean_mark(config, store.durability, store.start_ids())
        """The clean shutdown file. It says whether the earlier runs ended with all appends durable."""
        self.start_id = platform.unique_bytes()
        (recorded,) = committer.commit([RecordStart(self.start_id)])  # rule 27: durable before it is sent
        if recorded.error is not None:
            raise BrokerStartError(f"cannot record this start: {recorded.error}; free space on the disk")
        committer.sync()
        interval_ms = config.limits.fsync_interval_ms if config.durability == "interval" else 0
        on_commit = WriteOutcomeDispatcher(self._on_outcomes).on_commit
        slow_s = config.limits.slow_commit_ms / 1000
        self.writer = platform.writer(committer, on_commit, node.fatal, interval_ms, slow_s)
        self._is_writing = True
        self.writer.start()

    def on_registered(self, start_id: bytes) -> None:
        """The controller knows this start, so the earlier ones may be forgotten."""
        self.writer.submit(ForgetStarts(start_id))
        self.clean.registered()

    def conditions(self) -> Iterable[HealthCondition]:
        """See Subsystem."""
        room = self.store.room
        yield from of_segments(self._node_id, room.segment_refusal)
        yield from of_reserve(self._node_id, is_used_up=room.state is DiskSpaceState.FULL and not room.has_reserve)

    async def close(self) -> None:
        """Let the writer finish its queue."""
        if self.writer.stop():
            self.clean.record(self.start_id)
        self._is_writing = False

    def _on_outcomes(self, outcomes: Sequence[Outcome]) -> None:
        if self._is_writing:  # the last commits' outcomes arrive after the store is closed
            self._deliver(outcomes)
