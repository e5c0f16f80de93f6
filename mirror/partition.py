"""The state machine of a mirror for one partition: what to read next, what to send, and when to stop. Pure.

Batches are read from the source cluster and wait in a queue until the target cluster ("here") has them. A *run* is a
sequence of batches of one *source epoch*, a leader epoch of the source. A *stop* ends the copy until an operator acts,
and a *trouble* only delays it. A *gap* is a range of offsets that the source deleted before they were copied.

Invariants: the target's log and the queue together are a prefix of one history of the source (rule 61 of
replication-rules.md). The target has stored a source epoch before it gets a batch of it (rule 62). There is one
request to the target at a time. After any failure the queue is dropped and the target is asked for its end again, so
nothing depends on what a failed request has done.
"""

from collections import deque
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass
from typing import NamedTuple

from penstock.client.records import TopicPartition
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.mirror.batches import RUN_BATCHES, EpochRun, lacks_records, run_of_nothing, runs_of
from penstock.mirror.lag import MirrorLagTracker
from penstock.mirror.source import NO_EPOCH, SourceBounds, SourceFaultKind, SourcePosition, SourceRead
from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.dead_letter_rules import origin_topic
from penstock.v1 import mirror_service_pb2 as pb

APPEND_BYTES = 4 * 1024 * 1024
"""Runs are joined up to this size."""
STATE_TIMEOUT_MS = 10_000
"""How long a state report is retried. The target counts its age from its arrival, so it may be this much older."""
PROBLEM_CHARACTERS = 1_000
NEVER_MS = -(2**62)
CAUSE_CHARACTERS = 500
"""The source's error text is cut to this length, so that the next step after it is not cut off."""
_START_OVER = "Delete the topic here to copy it again, or keep what is here with `penstock mirror promote --force`"
_NEXT_STEPS = {
    pb.MIRROR_STOP_CAUSE_DIVERGED: _START_OVER,
    pb.MIRROR_STOP_CAUSE_RECREATED: _START_OVER,
    pb.MIRROR_STOP_CAUSE_DELETED: "Delete the topic here too, or keep it with `penstock mirror promote --force`",
    pb.MIRROR_STOP_CAUSE_GAP: "To go on from the source's start, run the mirror with --accept-gap; "
    "that deletes the older records here too",
    pb.MIRROR_STOP_CAUSE_UNREADABLE: "Once the source has deleted that batch, run the mirror with --accept-gap",
}
TOMBSTONES_PROBLEM = (
    "the copy was further behind than the source's delete.retention.ms, so deleted keys may have stayed here. "
    "`penstock mirror check` tells, and so does `promote`"
)


class PartitionStop(NamedTuple):
    """The reason why a partition is not copied any further. `problem` has the cause and the next step."""

    cause: pb.MirrorStopCause.ValueType
    problem: str


def open_transaction(bounds: SourceBounds) -> str:
    """Say what an open transaction of the source holds up."""
    waiting = bounds.high_watermark - bounds.stable_end
    return f"a transaction is open at the source from offset {bounds.stable_end} on, and holds up {waiting:,} offsets"


def stop_of(cause: pb.MirrorStopCause.ValueType, what_happened: str) -> PartitionStop:
    """Add the next step to a cause."""
    return PartitionStop(cause, f"{what_happened[:CAUSE_CHARACTERS]}. {_NEXT_STEPS[cause]}")


class ComparedAccess(NamedTuple):
    """A comparison of the users and rights of both clusters, and the monotonic time at which it began."""

    result: pb.AccessComparison
    made_ms: int

    def report(self, now_ms: int, *, with_details: bool) -> pb.AccessComparison:
        """Return it as a part of a report."""
        return pb.AccessComparison(
            verdict=self.result.verdict,
            age_ms=max(0, now_ms - self.made_ms),
            user_count=self.result.user_count,
            users=self.result.users if with_details else (),
            notes=self.result.notes if with_details else (),
        )


@dataclass(slots=True)
class MirrorCoverage:
    """What a running mirror knows beyond single partitions. Each partition reports it. Times are monotonic."""

    left_out: str = ""
    """A sentence about what the mirror should copy and does not, such as a topic or a group."""
    topics_ms: int = NEVER_MS
    """Each wanted partition that the source had at this time is here, or is named in `left_out`."""
    offsets_ms: int | None = None
    """The offsets that groups had at this time are here. None if offsets are not copied."""
    access: ComparedAccess | None = None
    """The last comparison. Only the first partition of each topic reports it."""


class AppendBatches(NamedTuple):
    """A request to the partition's leader in the target. Without batches it asks for the end."""

    batches: Sequence[StoredBatch]
    log_start_offset: int
    size_bytes: int = 0


class SaveState(NamedTuple):
    """A request to store the partition's state in the target. With None, it only reads the state."""

    state: pb.MirrorPartitionState | None


type TargetRequest = AppendBatches | SaveState


def needs_no_consent_to_gaps(topic: str) -> bool:
    """Return whether the copy of a source topic skips gaps by itself, as that of a default dead-letter topic does.

    The source deletes only letters that were retried or dropped, and none that a job needs (rule 81).
    """
    return bool(origin_topic(topic))


class PartitionMirrorCore:
    """The state of one partition's copy, while this process has the topic's write token. All times are monotonic."""

    def __init__(  # noqa: PLR0915  one for each attribute
        self, source: TopicPartition, source_topic_id: bytes, *, accepts_gap: bool = False
    ) -> None:
        self.source = source
        self.coverage: MirrorCoverage | None = None
        """None if this process is not a running mirror. It then repeats what the last mirror has reported."""
        self.reports_access_details = False
        """Whether its reports have the names and notes of `coverage.access`, and not only the verdict."""
        self._former = MirrorCoverage()
        """The coverage that the previous process has reported."""
        self._had_offsets = False
        """An earlier process has reported that the offsets of groups have caught up."""
        self._held_ms = 0
        """When this process asked for the stored state, and so took the partition over."""
        self.tombstone_retention_ms: int | None = None
        """The source's delete.retention.ms, or None if it does not compact."""
        self.topic_stop: PartitionStop | None = None
        """Set while the source does not have the topic."""
        self.start = self.end = 0
        """The start and end of the target's log, as last answered. The end is committed (rule 64)."""
        self.source_start = self.source_end = 0
        """The start of the source's log and its high watermark, at the last answer."""
        self._undecided: tuple[int, str] | None = None
        """The offset of the first open transaction at the last sample, and a message about it if it was open before
        too."""
        self.queued_bytes = 0
        self.skipped_below = 0
        """The end of the last gap that was skipped because the source had deleted its records, or 0."""
        self.may_lack_tombstones = False
        """The copy lagged for so long that compaction at the source may have removed tombstones before they were
        read."""
        self.schema_trouble = self.offsets_trouble = self.settings_trouble = ""
        """Why schemas, the offsets of groups, and the topic's settings are not copied now."""
        self.no_room = ""
        """Why the target takes no batches until a backup has made room. Meanwhile it is only asked for its end."""
        self.failed_fetches = self.failed_appends = 0
        """The numbers of consecutive failures. Queries for the end do not count, as they may still succeed."""
        self._source_trouble = self._target_trouble = ""
        self._source_topic_id = source_topic_id
        self._accepts_gap = accepts_gap or needs_no_consent_to_gaps(source.topic)
        self._knows_end = False
        self._lag: MirrorLagTracker | None = None
        """None until the stored state has been read."""
        self._stored = pb.MirrorPartitionState()
        self._stop: PartitionStop | None = None
        self._former_stop: PartitionStop | None = None
        """The stop that an earlier process has reported. It is reported again until the source answers."""
        self._offset = 0
        """Where the queue ends."""
        self._epoch = NO_EPOCH
        """The highest source epoch that was read or stored. It never falls."""
        self._read_end = 0
        """Batches below this offset have been read, and may be on their way to the target. It never falls."""
        self._wanted_start = 0
        """The offset to which the target should raise its log start, following the source's."""
        self._schemas_end = 0
        """The target has the schemas of the records below this offset."""
        self._queue: deque[EpochRun] = deque()
        self._sent_runs: int | None = None
        """How many runs of the queue are in the request in flight, or None if there is no request."""
        self._sent_ms = 0

    # ---- state

    @property
    def stop(self) -> PartitionStop | None:
        """Why nothing more is read."""
        return self.topic_stop or self._stop

    @property
    def trouble(self) -> str:
        """What delays the copy now, or "" if nothing does."""
        transaction = "" if self._undecided is None else self._undecided[1]
        return self.no_room or self._target_trouble or self._source_trouble or self.schema_trouble or transaction

    @property
    def has_caught_up(self) -> bool:
        """Whether the first copy is complete."""
        return self._lag is not None and self._lag.has_caught_up

    def behind_ms(self, now_ms: int) -> int:
        """See MirrorProgress.behind_ms."""
        return 0 if self._lag is None else self._lag.behind_ms(now_ms)

    def has_reached(self, bounds: SourceBounds) -> bool:
        """Return whether the target has committed all that the source had, and its log starts where that one does."""
        is_idle = self.position is not None and self._sent_runs is None and not self._queue
        return is_idle and self.end >= bounds.stable_end and self.start >= bounds.start

    def state(self, now_ms: int, interval_ms: int) -> pb.MirrorPartitionState | None:
        """Return a state that the target may store at any time, or None until its current state has been read."""
        if self._lag is None:
            return None
        stop = self.stop or self._former_stop
        trouble = self.trouble or (self.offsets_trouble if self.has_caught_up else "") or self.settings_trouble
        coverage, former = self.coverage or self._former, self._former
        problem = trouble or (TOMBSTONES_PROBLEM if self.may_lack_tombstones else "")
        progress = pb.MirrorProgress(
            end_offset=self.end,
            source_start_offset=self.source_start,
            source_end_offset=self.source_end,
            behind_ms=max(self._lag.behind_ms(now_ms), now_ms - max(coverage.topics_ms, former.topics_ms)),
            has_caught_up=self._lag.has_caught_up,
            interval_ms=interval_ms,
            stop_cause=pb.MIRROR_STOP_CAUSE_UNSPECIFIED if stop is None else stop.cause,
            problem=(problem if stop is None else stop.problem)[:PROBLEM_CHARACTERS],
            left_out=coverage.left_out[:PROBLEM_CHARACTERS],
        )
        if coverage.offsets_ms is not None:
            since_ms = former.topics_ms if former.offsets_ms is None else former.offsets_ms
            # Offsets that were read before this process took the partition over do not include it.
            is_covered = coverage.offsets_ms >= self._held_ms
            progress.offsets_behind_ms = max(0, now_ms - (coverage.offsets_ms if is_covered else since_ms))
            progress.offsets_have_caught_up = self._had_offsets or (is_covered and coverage is not former)
        if self.source.partition == 0 and (access := coverage.access or former.access):
            with_details = self.reports_access_details or access is former.access
            progress.access.CopyFrom(access.report(now_ms, with_details=with_details))
        return pb.MirrorPartitionState(
            may_lack_tombstones=self.may_lack_tombstones, skipped_below=self.skipped_below, progress=progress
        )

    # ---- the source

    @property
    def position(self) -> SourcePosition | None:
        """Return where to read next, or None if that is not known now or the partition is stopped."""
        if not self._knows_end or self._lag is None or self.topic_stop or self._stop:
            return None
        is_after_gap = self.skipped_below > 0 and max(self._offset, self._read_end) <= self.skipped_below
        epoch = None if self._epoch == NO_EPOCH or is_after_gap else self._epoch  # the epoch may end inside a gap
        return SourcePosition(self.source, self._source_topic_id, self._offset, epoch)

    @property
    def sampled_position(self) -> SourcePosition | None:
        """What to inspect. A stopped partition asks only for the source's end, which shows how much it lacks."""
        return SourcePosition(self.source, self._source_topic_id, 0, None) if self._stop else self.position

    def needs_schemas(self, read: SourceRead) -> bool:
        """Return whether schemas must be copied before `on_fetched` gets this answer (rule 67)."""
        if not read.batches:
            return False
        last = read.batches[-1]
        return last.last_offset >= self._schemas_end or last.leader_epoch > self._epoch

    def on_schemas_copied(self, read: SourceRead) -> None:
        """Note that schemas were copied after this answer had arrived."""
        self.schema_trouble = ""
        if read.bounds is not None:
            self._schemas_end = read.bounds.stable_end

    def on_fetched(self, read: SourceRead, now_ms: int) -> None:
        """Take an answer of `MirrorSource.fetch`. It is ignored if the position has changed meanwhile."""
        if read.position != self.position:
            return
        if read.batches:
            self.failed_fetches = 0
        elif read.fault is not None and read.fault.kind is not SourceFaultKind.BELOW_START:
            self.failed_fetches += 1
        if not self._is_readable(read) or not read.batches:
            return
        if (rewritten := self._rewritten_offset(read.batches)) is not None:
            self._diverge(f"offset {rewritten} has another leader epoch than before")
            return
        try:
            runs = runs_of(read.batches, self._offset)
        except InvalidBatchError as error:
            self.refuse_batch(f"the batch with offset {self._offset} cannot be read: {error}")
            return
        if self._is_overdue(now_ms) and lacks_records(runs):
            self.may_lack_tombstones = True
        self._enqueue(runs)
        self._read_end = max(self._read_end, self._offset)

    def on_inspected(self, read: SourceRead, asked_ms: int) -> None:
        """Take an answer of `MirrorSource.inspect`, which was called at `asked_ms`."""
        bounds = read.bounds
        if bounds is not None:
            self.source_end = bounds.high_watermark
        if self._lag is None or self.stop or not self._is_readable(read) or bounds is None:
            return
        self._lag.on_source_end(asked_ms, bounds.high_watermark)
        self._lag.on_copied(self.end)
        has_lasted = self._undecided is not None and self._undecided[0] == bounds.stable_end
        is_open = bounds.stable_end < bounds.high_watermark
        self._undecided = (bounds.stable_end, open_transaction(bounds) if has_lasted else "") if is_open else None

    def refuse_batch(self, what_happened: str) -> None:
        """Stop at a batch that cannot be copied."""
        self._stop = stop_of(pb.MIRROR_STOP_CAUSE_UNREADABLE, what_happened)

    def _is_readable(self, read: SourceRead) -> bool:
        """Act on the answer's bounds and fault. Return whether it has no fault."""
        fault, bounds = read.fault, read.bounds
        if bounds is not None:  # after an election, a fetch tells a high watermark that is too low
            self.source_start, self.source_end = bounds.start, max(self.source_end, bounds.high_watermark)
        if fault is None:
            self._former_stop = None
            if bounds is not None:
                self._wanted_start = max(self._wanted_start, min(bounds.start, read.position.offset))
                if self._knows_end and self.end >= bounds.stable_end:
                    self.failed_fetches = self.failed_appends = 0
            self._end_troubles(of_source=True, of_target=self._knows_end and self._sent_runs is None)
        elif fault.kind is SourceFaultKind.DIVERGED:
            self._diverge(fault.message)
        elif fault.kind is SourceFaultKind.UNREADABLE:
            self.refuse_batch(f"the batch at offset {read.position.offset} cannot be copied: {fault.message}")
        elif fault.kind is SourceFaultKind.BELOW_START and bounds is not None:
            if read.position == self.position and bounds.start > self._offset:
                self._on_start_passed(bounds.start)
        else:
            self._source_trouble = f"the source cannot be read: {fault.message}"
        return fault is None

    def _end_troubles(self, *, of_source: bool = False, of_target: bool = False) -> None:
        if of_source and not self.failed_fetches:
            self._source_trouble = ""
        if of_target and not self.failed_appends:
            self._target_trouble = ""

    def _diverge(self, detail: str) -> None:
        text = f"the source has lost records that were copied, and may have others at their offsets ({detail})"
        self._stop = stop_of(pb.MIRROR_STOP_CAUSE_DIVERGED, text)

    def _rewritten_offset(self, batches: Sequence[StoredBatch]) -> int | None:
        """Return the offset at which these batches contradict the leader epochs of an earlier read, or None.

        After a failed request the position goes back, and the source checks its log only up to there. What was sent
        beyond may still arrive. So no newer epoch may begin below what was read (rule 61).
        """
        if self._offset >= self._read_end:
            return None
        newer = next((batch for batch in batches if batch.leader_epoch > self._epoch), None)
        return newer.base_offset if newer is not None and newer.base_offset < self._read_end else None

    def _on_start_passed(self, start: int) -> None:
        """Handle a source log that starts above the position (rule 60). A first copy skips ahead with retention."""
        has_begun = self._epoch != NO_EPOCH or self.has_caught_up
        if has_begun and start > self.skipped_below:
            if self.has_caught_up and not self._accepts_gap:
                text = f"the source has deleted offsets {self._offset} to {start - 1} before they were copied"
                self._stop = stop_of(pb.MIRROR_STOP_CAUSE_GAP, text)
                return
            self.skipped_below = start
        self._enqueue([run_of_nothing(self._offset, start, NO_EPOCH)])
        self._wanted_start = start

    def _is_overdue(self, now_ms: int) -> bool:
        """Whether the source may have removed a tombstone that was not read yet (rule 68)."""
        retention_ms = self.tombstone_retention_ms
        if retention_ms is None or self._lag is None or self.may_lack_tombstones:
            return False
        return self._lag.behind_ms(now_ms) + self._lag.doubt_ms >= retention_ms

    def _enqueue(self, runs: Sequence[EpochRun]) -> None:
        self._queue.extend(runs)
        self.queued_bytes += sum(run.size_bytes for run in runs)
        self._offset = runs[-1].batches[-1].last_offset + 1
        self._epoch = max(self._epoch, *(run.source_epoch for run in runs))

    # ---- the target

    def next_request(self, now_ms: int, interval_ms: int) -> TargetRequest | None:
        """Return what to send now. Its outcome must be passed to `on_appended`, `on_saved` or `on_failed`."""
        if self._sent_runs is not None:
            return None
        request, runs = self._choose_request(now_ms, interval_ms)
        self._sent_runs, self._sent_ms = None if request is None else runs, now_ms
        return request

    def _choose_request(self, now_ms: int, interval_ms: int) -> tuple[TargetRequest | None, int]:
        if not self._knows_end:
            return AppendBatches((), 0), 0
        # The state is read after the end: until the leader knew our token, another process could still change it.
        if self._lag is None:
            return SaveState(None), 0
        if self._queue and not self._may_send(self._queue[0]):
            state = self.state(now_ms, interval_ms)
            if state is not None and self._queue[0].source_epoch != NO_EPOCH:
                state.source_epoch = self._queue[0].source_epoch
            return SaveState(state), 0
        if not (self._queue or self.no_room) and self.start >= min(self._wanted_start, self.end):
            return None, 0
        batches: list[StoredBatch] = []
        runs = size = 0
        for run in self._queue:
            is_full = size + run.size_bytes > APPEND_BYTES or len(batches) + len(run.batches) > RUN_BATCHES
            if runs and (is_full or not self._may_send(run)):
                break
            batches += run.batches
            runs, size = runs + 1, size + run.size_bytes
        return AppendBatches(batches, self._wanted_start, size), runs

    def _may_send(self, run: EpochRun) -> bool:
        """Return whether the target has stored all that a later process must know of these batches (rule 62)."""
        stored = self._stored
        return (
            run.source_epoch <= (stored.source_epoch if stored.HasField("source_epoch") else NO_EPOCH)
            and self.may_lack_tombstones <= stored.may_lack_tombstones
            and self.skipped_below <= stored.skipped_below
        )

    def on_appended(self, end: int, start: int, no_room: str = "") -> None:
        """Take the target's answer to AppendBatches."""
        if self.no_room and not no_room:
            self.failed_appends = 0
        self.no_room = no_room
        for _ in range(self._sent_runs or 0):
            self.queued_bytes -= self._queue.popleft().size_bytes
        if self._sent_runs:
            self.failed_appends = 0
        self._sent_runs = None
        self._end_troubles(of_target=True)
        self.end, self.start, self._knows_end = end, start, True
        if end != (self._queue[0].batches[0].base_offset if self._queue else self._offset):
            self._drop_queue()
            self._offset = end
        if self._lag is not None:
            self._lag.on_copied(end)

    def on_saved(self, state: pb.MirrorPartitionState) -> None:
        """Take the target's answer to SaveState."""
        self._sent_runs = None
        self._end_troubles(of_target=True)
        self._stored.CopyFrom(state)
        if self._lag is not None:
            return
        progress = state.progress
        self._lag = MirrorLagTracker(  # counts from the request, as the answer may have been delayed
            self._sent_ms - progress.age_ms - progress.behind_ms,
            has_caught_up=progress.has_caught_up,
            doubt_ms=STATE_TIMEOUT_MS if state.HasField("progress") else 0,
        )
        self._epoch = state.source_epoch if state.HasField("source_epoch") else NO_EPOCH
        self.may_lack_tombstones, self.skipped_below = state.may_lack_tombstones, state.skipped_below
        self.source_start, self.source_end = progress.source_start_offset, progress.source_end_offset
        self._former = MirrorCoverage(progress.left_out, self._lag.since_ms)
        self._held_ms, self._had_offsets = self._sent_ms, progress.offsets_have_caught_up
        if progress.HasField("offsets_behind_ms"):
            self._former.offsets_ms = self._sent_ms - progress.age_ms - progress.offsets_behind_ms
        if progress.HasField("access"):
            made_ms = self._sent_ms - progress.age_ms - progress.access.age_ms
            self._former.access = ComparedAccess(deepcopy(progress.access), made_ms)
        if progress.stop_cause:
            self._former_stop = PartitionStop(progress.stop_cause, progress.problem)

    def on_failed(self, why: str) -> None:
        """Note that a request to the target has failed. It may have had an effect, or may still have one."""
        self.failed_appends += bool(self._queue)
        self._sent_runs, self._knows_end, self.no_room = None, False, ""
        self._target_trouble = f"this cluster cannot be written to: {why}"
        self._drop_queue()

    def _drop_queue(self) -> None:
        self._queue.clear()
        self.queued_bytes = 0
