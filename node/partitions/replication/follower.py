"""The state machine of a partition's follower during one leader epoch. It does no IO: it returns what to do.

Owns: the session with the leader, and the steps that make this log agree with the leader's. Invariants: only durable
records count towards the fetch offset (rule 10). The log is cut only where leader epochs say that it diverges, never to
the high watermark (rule 1). Messages of another session change nothing (rule 11). Records are dropped only on the
leader's *order* in response to the opening of a session, and the next session reports the result (rule 43). An order
says to truncate the log, or to start it anew from a *seed*, the leader's state at its log start. A *session* is one
period of fetching this partition. The leader pushes batches, and a *fetch* only acknowledges what is durable.

    state      listens to leader   next state
    IDLE       no                  connected -> OPENING or FETCHING
    OPENING    no                  the last write of the previous session has finished -> FETCHING
    FETCHING   yes                 an order, a refusal, invalid batches or a failed append -> IDLE
Every state changes to IDLE when the session breaks.

Every batch passes through `on_batches`, `on_appended` and `on_progress`. For speed, these make few calls, and use
comparisons instead of `min` and `max` (ADR 57). Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple

from penstock.node.partitions.replication.epochs import LeaderEpochCache, LogBounds
from penstock.node.partitions.replication.events import (
    HIGHEST_OFFSET,
    BatchOffsetRange,
    CloseReplicaSession,
    FollowerPosition,
    OpenReplicaSession,
    Outputs,
    ReplicaSessionKey,
    SendFetch,
    WriteFetchedBatches,
    WriteLogReset,
    WriteLogStart,
    WriteLogTruncation,
)
from penstock.protocol.tuples import new


class FollowerState(Enum):
    """The state of a follower's session with its leader. The module's docstring has the transitions."""

    IDLE = "idle"
    OPENING = "opening"
    FETCHING = "fetching"


class ReadableEnds(NamedTuple):
    """The offsets below which a follower serves consumers, for each isolation."""

    last_stable_offset: int
    high_watermark: int


class FollowerCore:
    """The state machine of a partition's follower in one leader epoch.

    Created once the epoch is durably recorded and all earlier writes have finished.
    """

    def __init__(self, leader: int, leader_epoch: int, log: LogBounds) -> None:
        self.leader = leader
        self.leader_epoch = leader_epoch
        self.session: ReplicaSessionKey | None = None
        self._fetching: ReplicaSessionKey | None = None
        """The session, once it is open. Messages of other sessions are ignored (rule 11)."""
        self._log = log
        self._writes = 0  # appends, truncations and resets that the store has not finished
        self._sent_end = -1  # the fetch offset that the leader was told last
        self._has_fetched = False
        """Whether a fetch was sent in this session, after the request that opened it."""
        self._leader_mark = -1
        """The leader's high watermark in this session. May be above our log end while we are behind."""
        self.passed_offset = 0
        """Every replica has the records below this offset, according to the leader in this session (rule 19)."""
        self._leader_start = -1
        """The leader's log start in this session. May be above our high watermark while we are behind."""
        self.leader_stable: int | None = None
        """The leader's last stable offset at `_leader_mark`, or None if it has not sent one in this session."""
        self._asked_start = -1  # the log start that is being written, or -1
        self._accepted_start = 0
        """The log start that the leader has announced in this session (rule 22)."""
        # The reset (start offset, epochs, `tombstones_below`) or the truncation (end offset) that is being written.
        self._seed: tuple[int, tuple[tuple[int, int], ...], int] | None = None
        self._cut_end: int | None = None
        self.wants_seed = False
        """The log cannot be cut where it diverges, because it is damaged there. It must start again (rule 76)."""

    # ---- the session

    @property
    def state(self) -> FollowerState:
        """The state of the session."""
        if self.session is None:
            return FollowerState.IDLE
        return FollowerState.OPENING if self._fetching is None else FollowerState.FETCHING

    @property
    def is_replicating(self) -> bool:
        """Whether the leader has accepted this log in the present session."""
        return self._fetching is not None and self._leader_mark >= 0

    @property
    def leader_mark(self) -> int:
        """The leader's high watermark in the latest session, or -1 if it has not sent one."""
        return self._leader_mark

    def connect(self, session: ReplicaSessionKey) -> Outputs:
        """The stream to the leader is up, and `session` is this partition's new session in it."""
        self.session, self._fetching = session, None
        self._leader_mark = self._leader_start = -1
        self.leader_stable = None
        self.passed_offset = self._accepted_start = 0
        return self._open_if_drained()

    def disconnect(self) -> Outputs:
        """The stream broke or is being closed."""
        self.session = self._fetching = None
        self.passed_offset = 0
        return []

    def on_refused(self, session: ReplicaSessionKey) -> Outputs:
        """The leader refused to open the session. Its metadata or ours is out of date."""
        return self._leave() if session == self.session else []

    def _open_if_drained(self) -> Outputs:
        if self._writes or self.session is None:
            return []
        self._fetching = self.session
        self._has_fetched = False
        position = self._position()
        if self.wants_seed:  # claim that any tombstone may be gone, so that the leader sends a seed (rule 19)
            position = position._replace(tombstones_below=HIGHEST_OFFSET)
        return [OpenReplicaSession(self.session, position)]

    def _leave(self, *, at_once: bool = False) -> Outputs:
        if self.session is None:
            return []
        session = self.session
        self.disconnect()
        return [CloseReplicaSession(session, retry=True, at_once=at_once)]

    # ---- consumers

    def readable(self) -> ReadableEnds | None:
        """Return how far consumers may read here, or None if only the leader may serve them.

        Both offsets are the leader's, from the present session (rules 84, 86). The store must have all that is
        committed, so that it knows every abort below the last stable offset (rule 85).
        """
        if self._fetching is None or self.leader_stable is None or self._log.durable_end < self._leader_mark:
            return None
        return ReadableEnds(self.leader_stable, self._leader_mark)

    def has_position(self, offset: int, leader_epoch: int | None, last_fetched_epoch: int | None) -> bool:
        """Return whether a consumer's position is certainly in this log. If not, the leader judges it (rule 88)."""
        log = self._log
        if leader_epoch not in {None, self.leader_epoch}:
            return False
        if not max(self._leader_start, log.log_start_offset) <= offset <= log.log_end_offset:
            return False
        found = None if last_fetched_epoch is None else log.epochs.end_for_consumer(last_fetched_epoch)
        return found is None or (found.leader_epoch == last_fetched_epoch and offset <= found.end_offset)

    # ---- fetching

    def _position(self) -> FollowerPosition:
        log = self._log
        self._sent_end = end = log.durable_end  # rule 10: only what is durable is acknowledged
        last_epoch = log.epochs.epoch_below(end)
        fields = (self.leader_epoch, end, last_epoch, log.log_start_offset, log.tombstones_below, self._accepted_start)
        return new(FollowerPosition, fields)

    def _fetch(self) -> Outputs:
        if self._fetching is None:
            return []
        self._has_fetched = True
        return [new(SendFetch, (self._fetching, self._position()))]

    # ---- messages from the leader

    def on_batches(self, session: ReplicaSessionKey, spans: Sequence[BatchOffsetRange]) -> Outputs:
        """Batches arrived. If the first output is WriteFetchedBatches, all of them must be written.

        They must continue the log without gaps, in epochs that neither fall nor exceed the leader's.
        """
        if session != self._fetching:
            return []
        log = self._log
        epochs = log.epochs
        end, epoch = epochs.log_end_offset, epochs.last_epoch
        for base_offset, end_offset, leader_epoch in spans:
            if base_offset != end or end_offset <= end or not epoch <= leader_epoch <= self.leader_epoch:
                return self._leave()
            end, epoch = end_offset, leader_epoch
        if epoch == epochs.last_epoch:
            epochs.log_end_offset = end
        else:
            for base_offset, end_offset, leader_epoch in spans:
                epochs.append_epoch(leader_epoch, base_offset, end_offset)
        self._writes += 1
        write = new(WriteFetchedBatches, (self.leader_epoch,))
        is_behind = self._leader_mark > log.high_watermark or self._leader_start > log.log_start_offset
        return [write, *self._follow_offsets()] if is_behind else [write]

    def on_progress(
        self,
        session: ReplicaSessionKey,
        high_watermark: int,
        log_start_offset: int,
        passed_offset: int = 0,
        announced_start: int = 0,
        last_stable_offset: int | None = None,
    ) -> Outputs:
        """The leader reported its high watermark, the log start, and the offset that every replica has passed.

        `announced_start`: the next log start. Answering shows that this replica still follows the leader.
        """
        if session != self._fetching:
            return []
        if high_watermark > self._leader_mark:
            self._leader_mark = high_watermark
        if log_start_offset > self._leader_start:
            self._leader_start = log_start_offset
        self.passed_offset, self.leader_stable = passed_offset, last_stable_offset
        outputs = self._follow_offsets()
        if announced_start > self._accepted_start and announced_start > self._log.log_start_offset:
            self._accepted_start = announced_start
            outputs += self._fetch()
        return outputs

    def _follow_offsets(self) -> Outputs:
        """Move the high watermark to the leader's, but not past our log end. Then the log start may follow."""
        log = self._log
        end = log.epochs.log_end_offset
        mark = self._leader_mark if self._leader_mark < end else end
        if mark > log.high_watermark:
            log.high_watermark = mark
        return self._follow_start() if self._leader_start > log.log_start_offset else []

    def _follow_start(self) -> Outputs:
        """Move the log start to the leader's, but not past our high watermark (rule 22)."""
        log = self._log
        start = min(self._leader_start, log.high_watermark)
        if start <= max(log.log_start_offset, self._asked_start):
            return []
        self._asked_start = start
        return [WriteLogStart(self.leader_epoch, start)]

    def on_start_moved(self) -> Outputs:
        """The new log start is durable, or moving it failed. Tell the leader, which asks again after a failure."""
        self._asked_start = -1
        return self._fetch()

    def on_divergence(self, session: ReplicaSessionKey, leader_epoch: int, end_offset: int) -> Outputs:
        """The logs diverge before our fetch offset. Truncate and open again, until they agree (rules 1, 2)."""
        if session != self._fetching:
            return []
        if not self._is_due():
            return self._leave()
        end = self._cut_point(leader_epoch, end_offset)
        self._writes += 1
        self._cut_end = end
        return [WriteLogTruncation(self.leader_epoch, end), *self._leave(at_once=True)]

    def _is_due(self) -> bool:
        """Return whether an order still applies to this log as it is now (rule 43).

        If this follower has acknowledged or written anything since the session opened, others may rely on those
        records.
        """
        return not self._has_fetched and not self._writes

    def _cut_point(self, leader_epoch: int, end_offset: int) -> int:
        """Return where to truncate: the lower of both logs' ends of that epoch (rule 2)."""
        own_epoch_end = self._log.epochs.end_of(leader_epoch)
        own_end = self._log.first_offset if own_epoch_end is None else own_epoch_end.end_offset
        return max(self._log.first_offset, min(end_offset, own_end, self._log.log_end_offset))

    def on_seed(
        self,
        session: ReplicaSessionKey,
        start_offset: int,
        epochs: tuple[tuple[int, int], ...],
        tombstones_below: int = 0,
    ) -> Outputs:
        """Nothing in this log can be compared with the leader's.

        Drop it and start at the leader's log start (rules 14, 28).
        """
        if session != self._fetching:
            return []
        if not self._is_due():
            return self._leave()
        self._writes += 1
        self._seed = (start_offset, epochs, tombstones_below)
        return [WriteLogReset(self.leader_epoch, start_offset), *self._leave(at_once=True)]

    # ---- outcomes of writes, in order

    def on_appended(self, count: int) -> Outputs:
        """`count` appends are durable, and the log's durable end has moved."""
        self._writes -= count
        if self._fetching is None:
            return self._after_write()
        return [] if self._log.durable_end == self._sent_end else self._fetch()

    def on_append_failed(self, count: int) -> Outputs:
        """`count` appends failed, and the log bounds were cut to what is durable."""
        self._writes -= count
        return self._after_write() if self._fetching is None else self._leave()

    def on_cut(self, *, succeeded: bool, end_offset: int | None = None) -> Outputs:
        """The truncation or reset is durable, or it failed and left the log unchanged.

        `end_offset`: where the log ends now. It can be below the requested end if compaction had merged several batches
        into one.
        """
        self._writes -= 1
        cut_end, seed = self._cut_end, self._seed
        self._cut_end = self._seed = None
        if not succeeded:
            return self._leave()  # try again after a pause
        if seed is not None:
            self._start_again(*seed)
        elif cut_end is not None:
            end = cut_end if end_offset is None else min(cut_end, end_offset)
            self._log.cut(end)
            self._log.tombstones_below = min(self._log.tombstones_below, end)
        return self._after_write()

    def _start_again(self, start_offset: int, epochs: tuple[tuple[int, int], ...], tombstones_below: int) -> None:
        log = self._log
        log.epochs = LeaderEpochCache(epochs, start_offset)
        log.first_offset = log.log_start_offset = log.durable_end = log.high_watermark = start_offset
        log.tombstones_below = tombstones_below
        self.wants_seed = False

    def _after_write(self) -> Outputs:
        return self._open_if_drained() if self.state is FollowerState.OPENING else []
