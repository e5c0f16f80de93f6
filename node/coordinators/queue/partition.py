"""The delivery state of one partition in one queue, like Kafka's share-partition. Pure.

A record is delivered as a job. It becomes "open", and gets an entry, when the cursor (the next offset to hand out)
passes it. It is then waiting, leased or dying (given up, with its dead letter unwritten), until its entry is removed:

    waiting --lease--> leased --DONE--> gone
    waiting or leased --a late DONE, for an earlier delivery--> gone; with a key, when the present lease has ended
    leased --AGAIN, UNTOUCHED, expiry--> waiting
    leased --GIVE_UP, AGAIN in its last attempt, or as `suspects` says--> dying --its dead letter is committed--> gone
    leased --AGAIN in any attempt, if it holds its key--> waiting
    gone --a retry of its dead letter--> waiting
    waiting --purge, retention, compaction--> gone

A worker "settles" (acknowledges) a job with DONE, AGAIN, UNTOUCHED or GIVE_UP. The "cache" is the records' contents in
memory; an entry may outlive its content, which is then read again. To "offer" an entry is to queue it for delivery.

Invariants:

- Below the cursor, a record without an entry is settled. The cursor passes a record in the step that writes its entry
  (rule 50 of docs/internals/replication-rules.md).
- Each change of an entry is noted in `changed`, so it is written in the same step (one log write, see `core`).
- Each entry that may be delivered is in `_ready`, `suspects` or `lacking`. These also hold offsets that are no longer
  deliverable.
"""

import heapq
from bisect import insort
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, NamedTuple

from penstock.node.coordinators.queue.contents import JobContent, invalid_delay_of, key_hash
from penstock.node.coordinators.queue.deadlines import Deadlines
from penstock.node.coordinators.queue.letters import LetterPlace
from penstock.node.coordinators.queue.messages import (
    AGAIN,
    DONE,
    EXTEND,
    GIVE_UP,
    GONE,
    LOST,
    NUMBER,
    OK,
    UNTOUCHED,
    Job,
    Settlement,
)
from penstock.node.coordinators.queue.suspects import Place, Suspects, place_of
from penstock.protocol.dead_letter_rules import dead_letter_topic_of
from penstock.protocol.due_times import INVALID_DUE_MS
from penstock.protocol.errors import PenstockError
from penstock.protocol.held_keys import holds_keys
from penstock.protocol.limits import DEFAULT_MAX_DELIVERIES, MAX_DELIVERIES, UNSETTLED_REASON
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import EMPTY_IMAGE, TopicInfo
from penstock.raft.metadata.isr import writable_from
from penstock.raft.metadata.queues import QueueInfo

LOG_START = -1
"""A cursor value that means the log start offset, wherever that is."""
NO_EPOCH = -1
STEP_CHANGES = 5_000
"""A step starts no further work once it has changed this many entries, so that it does not block the event loop."""
CACHED_BYTES = 200
"""The memory overhead of a cached job, on top of its size."""
LISTED_OFFSETS = 100
"""A key with more open offsets gets a deque. A list is smaller, but shifts all items when the first is removed."""
LETTER_BATCH_RECORDS = 100
LETTER_BATCH_BYTES = 256 * 1024
LETTER_BYTES = 1024
"""A dead letter is at most this much larger than its record and its reason."""
FREE_SLOTS_FACTOR = 10
"""One of several partitions may have at most this many open jobs for each free slot in its queue (rule 57)."""
SOON_MS = 10 * 60_000
"""Jobs that are due later than this get no more than a quarter of the cache."""
MAX_DYING = 10_000
"""A queue's cursors stop at this many unwritten dead letters. Each may have a reason of 1 KiB."""
HELD_MS, MAX_HELD_MS = 10_000, 60_000
"""The least delay of a job that holds its key beyond `max_deliveries`. It doubles from the first to the second."""
LOST_WORKERS = 8
"""Of the workers that have lost a job, its entry names so many: the latest."""
_VERDICTS = frozenset({DONE, AGAIN, GIVE_UP})
"""The actions by which a worker shows that it has outlived a job."""


class Total(IntEnum):
    """The counters of a partition. Each value is an index into the stored list."""

    DONE = 0
    GIVEN_UP = 1
    EXPIRED = 2  # leases that ran out
    PURGED = 3
    VANISHED = 4  # records that left the log before they were settled


class Lease(NamedTuple):
    """One delivery of some jobs to a worker."""

    number: bytes
    worker: str
    duration_ms: int


class LetterBatch:
    """Records of one partition whose dead letters are published as one batch. It never grows after its step."""

    __slots__ = (
        "entries",
        "frees_records",
        "is_oversized",
        "lacks_room",
        "number",
        "size",
        "source",
        "target_id",
        "target_partition",
    )

    def __init__(self, number: bytes, source: QueuePartition, target_id: bytes, target_partition: int) -> None:
        self.number = number
        self.source = source
        self.target_id = target_id
        """The id of the dead-letter topic, or empty if that did not exist."""
        self.target_partition = target_partition
        self.entries: list[Entry] = []
        self.size = 0
        self.is_oversized = False
        """Whether the letter batch has a single record, and its last attempt was refused as too large."""
        self.lacks_room = False
        """Whether its last attempt was refused for a full disk or a quota."""
        self.frees_records = False
        """Whether it had no room, and has the lowest open job of a topic that deletes finished records."""


@dataclass(slots=True, eq=False, repr=False)
class Entry:
    """An open record."""

    partition: QueuePartition
    offset: int
    size: int
    key_hash: int
    """The hash of the record's key, or 0 if it waits for no other record."""
    append_time_ms: int
    deliveries: int = 0
    """Those that count as attempts, with the present one."""
    lost: int = 0
    """The further deliveries, which have ended without a settlement."""
    has_expired: bool = False
    """A worker may still believe that it holds the record (rule 56)."""
    is_released: bool = False
    """A Kafka client has put it back, and its lease is left to run out (rule 56). That delivery is not lost."""
    first_lease: bytes = b""
    """The number of its first lease that has ended. A lower one is from before its last retry or reset (rule 49)."""
    lost_by: tuple[str, ...] = ()
    """The workers of its lost deliveries, for a Kafka client whose session has forgotten the number (rule 49)."""
    is_done: bool = False
    """A late DONE has counted. The entry is leased, and stays only so that its key waits for that lease."""
    is_suspect: bool = False
    """Its latest delivery was lost, so the job may be what crashes workers."""
    limit: int = 0
    """For a suspect: how many suspects a worker may hold with it. 0 is no limit."""
    turn: int = 0
    """For a suspect: lower turns are delivered first."""
    letter: LetterPlace | None = None
    """The dead letter by which a retry has opened it. That has its content if the record is deleted."""
    is_compacted: bool = False
    """With a `letter`: a read has shown that compaction has removed the record. It is not stored."""
    due_ms: int = 0
    backoff_ms: int = 0
    """The delay with which a worker put the job back."""
    is_dated: bool = False
    """Whether the wall time was known when the back-off began, so the next coordinator may trust `due_ms` (rule 52)."""
    lease: Lease | None = None
    letter_batch: LetterBatch | None = None
    reason: str = ""
    """Why the job was given up, if it is in a letter batch."""
    timer_ms: int = 0
    """If leased: when the lease ends (0 until its step is committed). If waiting: when the job is due (0 if now)."""

    @property
    def holds_key(self) -> bool:
        """Whether no failed attempt gives the job up (rule 51)."""
        return self.key_hash != 0 and holds_keys(self.partition.queue.info.settings)

    @property
    def failures(self) -> int:
        """The attempts that have ended."""
        return self.deliveries - (self.lease is not None)

    @property
    def used(self) -> int:
        """The deliveries that count towards `max_deliveries` for a suspect, with the present one (rule 53)."""
        return self.deliveries + self.lost - (self.failures if self.holds_key else 0)

    def was_given(self, number: bytes, member: str | None) -> bool:
        """Whether an earlier delivery had this lease, or without a number, was lost by this member of a share group."""
        return b"" < self.first_lease <= number if number else member in self.lost_by


class CoordinatorContext:
    """What the queues of one coordinator share. The core sets the times and limits before each step."""

    def __init__(self, leader_epoch: int) -> None:
        self.leader_epoch = leader_epoch
        self.image = EMPTY_IMAGE
        self.now_ms = 0
        """Monotonic time."""
        self.wall_ms = 0
        self.trusted_ms = 0
        """The wall time up to which delays have ended. 0 while the time is not known (rule 52)."""
        self.leases: Deadlines[Entry] = Deadlines(20)  # when leases end, rounded up to 20 ms
        self.delays: Deadlines[Entry] = Deadlines(10)
        self.backoffs: Deadlines[Entry] = Deadlines(10)
        """Back-offs by monotonic time; `delays` is by wall time. An earlier coordinator's back-off may be in both."""
        self.cache_limit = 0
        """This coordinator's cache size in bytes: the node's limit minus what the other coordinators use."""
        self.cached_bytes = 0
        self.open_limit = 0  # the most open jobs, computed in the same way
        self.open_jobs = 0
        self.partitions = 0
        self.changes = 0
        """The number of entries changed in this step."""
        self.started: list[Entry] = []
        """The entries whose leases start or restart when this step is committed."""
        self._counter = 0

    def new_number(self) -> bytes:
        """Return a number for a lease or a letter batch."""
        self._counter += 1
        return NUMBER.pack(self.leader_epoch, self._counter)

    @property
    def has_spare_cache(self) -> bool:
        """Whether contents may be kept that no worker waits for."""
        return 2 * self.cached_bytes < self.cache_limit

    def is_too_early(self, entry: Entry) -> bool:
        """Whether a delayed job is due so late that its content should not take up memory in the cache."""
        return entry.due_ms > self.wall_ms + SOON_MS and 4 * self.cached_bytes >= self.cache_limit


class QueueContext:
    """What the partitions of one queue share. Its dicts are ordered sets."""

    def __init__(self, info: QueueInfo, coordinator: CoordinatorContext) -> None:
        self.info = info
        self.coordinator = coordinator
        self.partitions = 0
        self.priorities = 0  # the number of different priorities that the partitions have
        self.open_jobs = 0
        self.dying = 0
        self.scheduled = 0
        """The number of delayed jobs without a back-off. Only the wall time ends their delays."""
        self.ahead_bytes = 0
        self.dirty: dict[QueuePartition, None] = {}
        """The partitions to write in this step."""
        self.offering: dict[QueuePartition, None] = {}
        """The partitions that may have a deliverable job in memory, in the order of their turns."""
        self.suspects = Suspects(lambda: self.info.settings.max_deliveries)
        self.offering_suspects: dict[QueuePartition, None] = {}
        """The partitions that may have a deliverable job in memory which `suspects` keeps apart."""
        self.lacking_suspects: dict[QueuePartition, None] = {}
        """The partitions that may have such a job which must be read again."""
        self.to_plan: dict[QueuePartition, None] = {}
        """The partitions that may need a read."""
        self.to_sweep: dict[QueuePartition, None] = {}
        """The partitions that may have waiting entries below their floor or log start."""
        self.letter_batches: dict[LetterBatch, None] = {}
        self.unsent: dict[LetterBatch, None] = {}  # the letter batches that wait to be published
        self.by_letter: dict[LetterPlace, Entry] = {}
        """The entries that have a `letter`."""
        self.failing: dict[Entry, None] = {}
        """The entries with a key, waiting or leased, that have failed DEFAULT_MAX_DELIVERIES times."""

    def sets_of_partitions(self) -> Iterable[dict[QueuePartition, None]]:
        """Return all sets that a partition may be in."""
        return self.dirty, self.offering, self.offering_suspects, self.lacking_suspects, self.to_plan, self.to_sweep

    def letter_topic(self, topic_id: bytes) -> TopicInfo | None:
        """Return the topic for the dead letters of one of the queue's topics, if both exist."""
        image = self.coordinator.image
        if (topic := image.topics.get(topic_id)) is None:
            return None
        name = dead_letter_topic_of(self.info.name, self.info.settings.dead_letter_topic, topic.name)
        return image.topics.get(image.topic_ids.get(name, b""))

    @property
    def is_full(self) -> bool:
        """Whether no further record may become open (rule 57)."""
        coordinator = self.coordinator
        is_node_full = coordinator.open_jobs >= coordinator.open_limit
        return is_node_full or self.open_jobs >= self.info.settings.max_open or self.dying >= MAX_DYING


class Delivery:
    """The jobs that a call gets in this step, while they are collected."""

    __slots__ = ("bytes_left", "is_suspect", "jobs", "jobs_left", "lease")

    def __init__(self, lease: Lease, max_jobs: int, max_bytes: int) -> None:
        self.lease = lease
        self.jobs_left = max_jobs
        self.bytes_left = max_bytes
        self.jobs: list[Job] = []
        self.is_suspect = False  # a job that must run alone was delivered, or withheld from a busy worker


class QueuePartition:
    """One partition in one queue: its cursor, its entries, and the records that were read for it."""

    def __init__(self, queue: QueueContext, topic_id: bytes, index: int) -> None:
        self.queue = queue
        self._coordinator = queue.coordinator
        self.topic_id = topic_id
        self.index = index
        self.priority = 0
        self.reserve = 0  # so many jobs may be open here even if the queue is full (rule 125)
        # The stored state:
        self.cursor = LOG_START
        self.cursor_epoch = NO_EPOCH  # the leader epoch of the record before the cursor
        self.floor = 0  # of the last purge. Below it, or below the log start, only jobs with a `letter` are delivered
        self.log_start_offset = 0
        self.totals = [0] * len(Total)
        self.entries: dict[int, Entry] = {}
        self.has_unordered = False  # they were opened before the queue became ordered, so the cursor waits (rule 51)
        # The changes that this step must write:
        self.changed: dict[int, None] = {}
        self.is_cleared = False  # all entries in earlier log records are void
        # Derived from the entries:
        self.leased: dict[int, Entry] = {}
        self.put_back = self.delayed = self.dying = 0  # counts of entries; `put_back`: waiting, and delivered before
        self._ready: list[int] = []  # a heap of the offsets that can be delivered from the cache
        self.suspects: list[Place] = []
        """Like `_ready`, for the suspects that are kept apart."""
        self.lacking: list[int] = []
        """Like `_ready`, a heap of offsets, but the contents of these must be read again."""
        self._keys: dict[int, list[int] | deque[int]] = {}
        """The open offsets of each key, ascending."""
        self._leased_keys: set[int] = set()
        self._stale: list[int] = []  # the offsets that `sweep` has still to look at
        self._letter_batch: LetterBatch | None = None
        """This step's letter batch, which still accepts records."""
        # The records that were read from the partition:
        self._contents: dict[int, JobContent] = {}
        self.ahead: deque[JobContent] = deque()
        """The records from the cursor to `read_offset`."""
        self.ahead_bytes = 0
        self.read_offset = LOG_START  # the next offset to read
        self.read_epoch = NO_EPOCH
        self.generation = 0
        """Reads that began in an earlier generation are ignored."""
        self.end_offset: int | None = None  # the last stable offset, as the leader last reported it
        self.next_append_time_ms: int | None = None
        """The append time of the first unread record, or of one shortly after it."""
        self.error: PenstockError | None = None  # why the last read failed

    # ---- settling

    def settle(self, settlement: Settlement, worker: str) -> int:
        """Make a settlement, and return its result."""
        _, _, offset, number, action, delay_ms, reason, by_member = settlement
        entry = self.entries.get(offset)
        if entry is None:
            return GONE if offset < self.cursor else LOST
        lease = entry.lease
        if lease is None or not (lease.number == number if number else by_member and lease.worker == worker):
            is_late = action == DONE and entry.was_given(number, worker if by_member else None)
            return self._finish_late(entry) if is_late else LOST  # rule 49
        is_postponed = action == UNTOUCHED and delay_ms > 0  # unlike a job that was never begun, it has a delay
        if entry.is_suspect and (action in _VERDICTS or is_postponed) and reason != UNSETTLED_REASON:
            self.queue.suspects.on_survived(entry, lease.worker)
            self._note(offset)
        if action == EXTEND:
            self._coordinator.leases.remove(entry, entry.timer_ms)
            self._start(entry)
        elif by_member and (not number or entry.has_expired) and action in {AGAIN, UNTOUCHED}:
            # Rule 56: a Kafka client may mean an earlier delivery while it works on this one, so the lease stays.
            entry.is_released |= action == AGAIN and reason != UNSETTLED_REASON
        elif entry.is_done:
            self._drop(entry)
            return GONE
        elif action == DONE:
            self.totals[Total.DONE] += 1
            self._drop(entry)
        elif action == GIVE_UP:
            self.give_up(entry, reason or "the worker gave it up")
        else:
            self._put_back(entry, action, delay_ms, reason)
        return OK

    def _finish_late(self, entry: Entry) -> int:
        """Count a DONE for an earlier delivery, and return its result (rule 49)."""
        if entry.letter_batch is not None:  # its letter may be written already
            return LOST
        if entry.is_done:
            return GONE
        self.totals[Total.DONE] += 1
        if entry.lease is not None and entry.key_hash:  # rule 51: the holder may be running it
            entry.is_done = True
            self._note(entry.offset)
        else:
            self._drop(entry)
        return OK

    def expire(self, entry: Entry) -> None:
        """The lease has run out (rule 48)."""
        self.totals[Total.EXPIRED] += 1
        entry.has_expired = True
        if entry.is_done:
            self._drop(entry)
        elif entry.is_released:
            self._put_back(entry, AGAIN, 0, "")
        else:
            self._lose(entry, 0, "the lease of its last delivery ran out")

    def wake(self, entry: Entry) -> None:
        """The delay has ended."""
        self._end_delay(entry)
        self._offer(entry)

    def _end_delay(self, entry: Entry) -> None:
        self._coordinator.backoffs.remove(entry, entry.timer_ms)
        self._coordinator.delays.remove(entry, entry.due_ms)
        entry.timer_ms = 0
        self.delayed -= 1
        self.queue.scheduled -= not entry.backoff_ms

    def hasten(self, entry: Entry) -> None:
        """An operator ends a delay."""
        self._release(entry, 0, entry.deliveries)

    def _put_back(self, entry: Entry, action: int, delay_ms: int, reason: str) -> None:
        if action == UNTOUCHED:
            self._release(entry, delay_ms, entry.deliveries - 1)
        elif reason == UNSETTLED_REASON:
            self._lose(entry, delay_ms, reason)
        elif (surplus := entry.deliveries - self.queue.info.settings.max_deliveries) < 0:
            self._release(entry, delay_ms, entry.deliveries)
        elif entry.holds_key:  # rule 51. A backup cannot hold a higher count, and Kafka's clients ask for no delay.
            least_ms = min(HELD_MS << surplus, MAX_HELD_MS)
            self._release(entry, max(delay_ms, least_ms), min(entry.deliveries, MAX_DELIVERIES - 1))
        else:
            self.give_up(entry, reason or "it was put back after its last delivery")

    def _lose(self, entry: Entry, delay_ms: int, reason: str) -> None:
        """End a delivery of which the worker has said nothing (rule 53)."""
        settings = self.queue.info.settings
        # Rule 132: the worker may have waited for the rest of its batch. But with one delivery, no job runs twice.
        is_excused = settings.paused and settings.max_deliveries > 1
        if entry.lease is None or (self.queue.suspects.on_lost(entry, entry.lease.worker) and not is_excused):
            self.give_up(entry, reason)
        else:
            entry.lost += 1
            others = (one for one in entry.lost_by if one != entry.lease.worker)
            entry.lost_by = (*others, entry.lease.worker)[-LOST_WORKERS:]
            self._release(entry, delay_ms, entry.deliveries - 1)

    def _release(self, entry: Entry, delay_ms: int, deliveries: int) -> None:
        if self._is_stale(entry):
            self._discard(entry)
            return
        if entry.lease is not None and not entry.first_lease:
            entry.first_lease = entry.lease.number
        self._leave(entry)
        entry.deliveries, entry.backoff_ms = deliveries, delay_ms
        if delay_ms:
            entry.due_ms, entry.is_dated = self._coordinator.wall_ms + delay_ms, self._coordinator.trusted_ms > 0
        self._enter(entry)
        self._note(entry.offset)
        self._offer_first(entry)

    # ---- the states of an entry

    def add(self, entry: Entry) -> None:
        """Open a record in the state that its entry has."""
        self._insert(entry)
        if entry.letter is not None:
            self.queue.by_letter[entry.letter] = entry
        self._enter(entry)
        if entry.backoff_ms and entry.is_dated:  # part of the back-off passed under another coordinator
            self._coordinator.delays.add(entry, entry.due_ms)
        self._offer(entry)

    def _insert(self, entry: Entry) -> None:
        self.entries[entry.offset] = entry
        self.queue.open_jobs += 1
        self._coordinator.open_jobs += 1
        if entry.key_hash:
            self._add_to_key(entry)
        self._note(entry.offset)

    def _add_to_key(self, entry: Entry) -> None:
        offsets = self._keys.setdefault(entry.key_hash, [])
        if offsets and entry.offset < offsets[-1]:
            insort(offsets, entry.offset)
        else:
            offsets.append(entry.offset)
        if len(offsets) > LISTED_OFFSETS and isinstance(offsets, list):
            self._keys[entry.key_hash] = deque(offsets)

    def _enter(self, entry: Entry) -> None:
        """Count an entry in its state, and set its timer."""
        if entry.key_hash and entry.letter_batch is None and entry.failures >= DEFAULT_MAX_DELIVERIES:
            self.queue.failing[entry] = None
        if entry.lease is not None:
            self.leased[entry.offset] = entry
            if entry.key_hash:
                self._leased_keys.add(entry.key_hash)
            self.queue.suspects.hold(entry, entry.lease.worker)
            self._start(entry)
        elif entry.letter_batch is not None:
            self.dying += 1
            self.queue.dying += 1
        else:
            self.put_back += entry.deliveries + entry.lost > 0
            coordinator = self._coordinator
            if entry.backoff_ms:  # rule 52
                entry.timer_ms = coordinator.backoffs.add(entry, coordinator.now_ms + entry.backoff_ms)
            elif entry.due_ms > coordinator.trusted_ms:
                entry.timer_ms = coordinator.delays.add(entry, entry.due_ms)
                self.queue.scheduled += 1
            self.delayed += entry.timer_ms > 0
            if entry.timer_ms and coordinator.is_too_early(entry):
                self._uncache(entry.offset)

    def _leave(self, entry: Entry) -> None:
        """Undo `_enter`."""
        if entry.key_hash:
            self.queue.failing.pop(entry, None)
        if entry.lease is not None:
            del self.leased[entry.offset]
            entry.is_released = False
            self._leased_keys.discard(entry.key_hash)
            self.queue.suspects.release(entry, entry.lease.worker)
            self._coordinator.leases.remove(entry, entry.timer_ms)
        elif entry.letter_batch is not None:
            self.dying -= 1
            self.queue.dying -= 1
        else:
            self.put_back -= entry.deliveries + entry.lost > 0
            if entry.timer_ms:
                self._end_delay(entry)
        entry.lease, entry.letter_batch, entry.timer_ms, entry.due_ms, entry.backoff_ms = None, None, 0, 0, 0

    def _start(self, entry: Entry) -> None:
        """Start a lease when this step is committed. The entry is written even if the lease only restarts (rule 47)."""
        entry.timer_ms = 0
        self._coordinator.started.append(entry)
        self._note(entry.offset)

    def _drop(self, entry: Entry) -> None:
        offset = entry.offset
        self._leave(entry)
        del self.entries[offset]
        self.queue.open_jobs -= 1
        self._coordinator.open_jobs -= 1
        self._uncache(offset)
        self._note(offset)
        if self.has_unordered and not self.entries:
            self.set_unordered(has_unordered=False)
        if entry.letter is not None:
            self.queue.by_letter.pop(entry.letter, None)
        if entry.key_hash:
            offsets = self._keys[entry.key_hash]
            offsets.remove(offset)
            if offsets:
                self._offer(self.entries[offsets[0]])
            else:
                del self._keys[entry.key_hash]

    def set_unordered(self, *, has_unordered: bool) -> None:
        """Stop the cursor for the jobs that were opened without an order, or let it go on."""
        self.has_unordered = has_unordered
        self.queue.to_plan[self] = None
        if self.ahead:
            self.queue.offering[self] = None

    @property
    def is_ordered(self) -> bool:
        """Whether its entries have the hashes of their keys."""
        return self.queue.info.settings.ordered and not self.has_unordered

    def _uncache(self, offset: int) -> None:
        if (content := self._contents.pop(offset, None)) is not None:
            self._coordinator.cached_bytes -= content.size + CACHED_BYTES

    def _discard(self, entry: Entry) -> None:
        """Drop a record that nobody has settled."""
        self.totals[Total.PURGED if entry.offset < self.floor else Total.VANISHED] += 1
        self._drop(entry)

    def _note(self, offset: int) -> None:
        """Have the entry of this offset, or its removal, written in this step."""
        if not self.changed:
            self.queue.dirty[self] = None
        self.changed[offset] = None
        self._coordinator.changes += 1

    def restate(self, offsets: Iterable[int]) -> None:
        """Write the cursor, and those of these entries that are still open, again."""
        self.queue.dirty[self] = None
        for offset in offsets:
            if offset in self.entries:
                self._note(offset)

    def on_written(self) -> None:
        """All changes are in the batch of this step."""
        self.changed, self.is_cleared, self._letter_batch = {}, False, None

    # ---- delivering

    @property
    def lowest_offset(self) -> int:
        """The lowest offset whose record may be delivered."""
        return max(self.floor, self.log_start_offset)

    def _is_stale(self, entry: Entry) -> bool:
        """Whether a job was purged or its record is deleted, and it has no dead letter to go by."""
        return entry.letter is None and entry.offset < self.lowest_offset

    def letter_to_read(self, entry: Entry) -> LetterPlace | None:
        """Return the dead letter that has a job's content, if its record is deleted."""
        return entry.letter if entry.is_compacted or entry.offset < self.log_start_offset else None

    @property
    def is_full(self) -> bool:
        """Whether no further record may become open here. It leaves slots for the other partitions (rule 57)."""
        if self.has_unordered:
            return True
        queue, free_slots = self.queue, self.queue.info.settings.max_open - self.queue.open_jobs
        if queue.is_full or (queue.partitions > 1 and len(self.entries) >= FREE_SLOTS_FACTOR * free_slots):
            return len(self.entries) >= self.reserve or self._coordinator.open_jobs >= self._coordinator.open_limit
        return False

    @property
    def at_hand(self) -> int:
        """An upper bound on the jobs that any worker can get without a read."""
        return len(self._ready) + (0 if self.is_full else len(self.ahead))

    @property
    def unread(self) -> int:
        """The number of offsets that are known to follow what was read."""
        return 0 if self.end_offset is None else max(0, self.end_offset - max(self.read_offset, self.lowest_offset))

    def oldest_ms(self, first: Entry | None) -> int | None:
        """Return the append time of an open job, or without one, that of the record at the cursor if it is known."""
        if first is not None:
            return first.append_time_ms
        if self.ahead:
            return self.ahead[0].append_time_ms
        return self.next_append_time_ms if self.unread else None

    def _may_give(self, entry: Entry) -> bool:
        """Whether an entry can be leased now. In an ordered queue, only the first of a key, and one at a time."""
        if entry.lease is not None or entry.letter_batch is not None or entry.timer_ms or self._is_stale(entry):
            return False
        hashed = entry.key_hash
        return not hashed or (self._keys[hashed][0] == entry.offset and hashed not in self._leased_keys)  # rule 51

    def state_of(self, entry: Entry) -> str:
        """Return an entry's state as it is shown to operators."""
        waiting = "delayed" if entry.timer_ms else "waiting" if self._may_give(entry) else "blocked"
        if entry.letter_batch is not None:
            return (
                "oversized"
                if entry.letter_batch.is_oversized
                else "refused"
                if entry.letter_batch.lacks_room
                else "dying"
            )
        return "leased" if entry.lease else waiting

    def _offer(self, entry: Entry) -> None:
        if not self._may_give(entry):
            return
        if entry.offset not in self._contents:
            heapq.heappush(self.lacking, entry.offset)
            if self.queue.suspects.is_kept_apart(entry):
                self.queue.lacking_suspects[self] = None
            self.queue.to_plan[self] = None
        elif self.queue.suspects.is_kept_apart(entry):
            heapq.heappush(self.suspects, place_of(entry))
            self.queue.offering_suspects[self] = None
        else:
            heapq.heappush(self._ready, entry.offset)
            self.queue.offering[self] = None

    def _offer_first(self, entry: Entry) -> None:
        """Offer an entry whose lease has ended, or the earlier one of its key that a retry has opened meanwhile."""
        self._offer(self.entries[self._keys[entry.key_hash][0]] if entry.key_hash else entry)

    def give_turn(self, delivery: Delivery) -> bool:
        """Lease open records to a call, and then new ones. Return whether more may be left."""
        has_ready = self.give_ready(delivery)
        return self.give_next(delivery) or has_ready

    def give_ready(self, delivery: Delivery, least_deliveries: int = 0) -> bool:
        """Lease open records, stopping at one with fewer than `least_deliveries`. Return whether more may be left."""
        while delivery.jobs_left > 0 and (entry := self._first_of(self._ready)) is not None:
            if entry.deliveries + entry.lost < least_deliveries:
                return False
            if not self.give(entry, delivery):
                break
        return bool(self._ready)

    def next_suspect(self) -> Entry | None:
        """Return the first suspect that is kept apart, and can be delivered without a read."""
        return self._first_of(self.suspects)

    def _first_of(self, heap: list[Any]) -> Entry | None:
        """Return the first job of `_ready` or `suspects` that can be leased, if it fits into this step."""
        suspects, most = self.queue.suspects, self.queue.info.settings.max_deliveries
        while heap and self._coordinator.changes < 2 * STEP_CHANGES:
            first = heap[0]
            entry = self.entries.get(first if isinstance(first, int) else first.offset)
            if entry is None or not self._may_give(entry):
                heapq.heappop(heap)
                continue
            content = self._contents.get(entry.offset)
            if content is None or first != (place_of(entry) if suspects.is_kept_apart(entry) else entry.offset):
                heapq.heappop(heap)
                self._offer(entry)
            elif content.problem or (entry.deliveries >= most and not entry.holds_key):
                self.give_up(entry, content.problem or "it has had its last delivery")  # the limit may be lower now
            else:
                return entry
        return None

    def give(self, entry: Entry, delivery: Delivery) -> bool:
        """Lease a waiting job whose content is cached. Return False if it does not fit into the delivery."""
        if delivery.jobs and entry.size > delivery.bytes_left:
            return False
        self._leave(entry)
        self._lease(entry, self._contents[entry.offset], delivery)
        return True

    def give_next(self, delivery: Delivery) -> bool:
        """Move the cursor over what was read, and lease what is deliverable. Return whether it can go on."""
        ahead, queue, coordinator = self.ahead, self.queue, self._coordinator
        is_ordered = queue.info.settings.ordered
        while ahead and delivery.jobs_left > 0 and not self.is_full and coordinator.changes < 2 * STEP_CHANGES:
            if delivery.jobs and ahead[0].size > delivery.bytes_left:
                break
            content = ahead.popleft()
            offset, _, key, _, _, epoch, size, append_time_ms, due_ms, problem = content
            self.cursor, self.cursor_epoch = offset + 1, epoch
            self.ahead_bytes -= size + CACHED_BYTES
            queue.ahead_bytes -= size + CACHED_BYTES
            if coordinator.has_spare_cache:
                self._contents[offset] = content
            else:
                coordinator.cached_bytes -= size + CACHED_BYTES
            entry = Entry(self, offset, size, key_hash(key) if is_ordered else 0, append_time_ms)
            self._insert(entry)
            if problem:
                self.give_up(entry, problem)
            elif due_ms > coordinator.trusted_ms or (entry.key_hash and not self._may_give(entry)):
                entry.due_ms = due_ms
                self._enter(entry)
                self.check_delay(entry, content)
            else:
                self._lease(entry, content, delivery)
        self._pass_gap()
        queue.to_plan[self] = None
        return bool(ahead) and not self.is_full

    def _lease(self, entry: Entry, content: JobContent, delivery: Delivery) -> None:
        entry.lease = delivery.lease
        entry.deliveries += 1  # rule 53: in the same batch
        self._enter(entry)
        offset, time_ms, key, value, headers, epoch, size, _, _, _ = content
        deliveries = entry.deliveries + (lost := entry.lost)
        job = self.topic_id, self.index, offset, deliveries, time_ms, key, value, headers, epoch, size, lost
        delivery.jobs.append(new(Job, job))
        delivery.jobs_left -= 1
        delivery.bytes_left -= size

    def _pass_gap(self) -> None:
        """Move the cursor over offsets without records: markers, aborted transactions, and what was compacted."""
        if not self.ahead and self.cursor != self.read_offset:
            self.cursor, self.cursor_epoch = self.read_offset, self.read_epoch
            self.queue.dirty[self] = None

    # ---- giving up

    def give_up(self, entry: Entry, reason: str) -> None:
        """Put an open record into a letter batch."""
        self.totals[Total.GIVEN_UP] += 1
        entry.reason = reason
        self._pack(entry)
        self._offer_first(entry)

    def check_delay(self, entry: Entry, content: JobContent) -> None:
        """Give up a new job whose delay is invalid (rule 52)."""
        if content.due_ms == INVALID_DUE_MS:
            self.give_up(entry, invalid_delay_of(content))

    def _pack(self, entry: Entry, most_records: int = LETTER_BATCH_RECORDS) -> None:
        letter_batch, image, target = (
            self._letter_batch,
            self._coordinator.image,
            self.queue.letter_topic(self.topic_id),
        )
        most_bytes = LETTER_BATCH_BYTES if target is None else min(LETTER_BATCH_BYTES, target.config.max_batch_bytes)
        size = entry.size + len(entry.reason.encode()) + LETTER_BYTES
        if letter_batch is None or len(letter_batch.entries) >= most_records or letter_batch.size + size > most_bytes:
            address = (b"", 0) if target is None else (target.topic_id, writable_from(image, target, self.index))
            letter_batch = self._letter_batch = LetterBatch(self._coordinator.new_number(), self, *address)
            self.queue.letter_batches[letter_batch] = self.queue.unsent[letter_batch] = None
        self._leave(entry)
        entry.letter_batch = letter_batch
        letter_batch.entries.append(entry)
        letter_batch.size += size
        self._enter(entry)
        self._note(entry.offset)

    def repack(self, letter_batch: LetterBatch, *, singly: bool = False) -> None:
        """Give the records of a letter batch a new number and address. A written letter may be written again."""
        for entry in self._unpack(letter_batch):
            self._pack(entry, 1 if singly else LETTER_BATCH_RECORDS)

    def finish(self, letter_batch: LetterBatch) -> None:
        """The letters of a letter batch are committed (rule 54)."""
        for entry in self._unpack(letter_batch):
            self._drop(entry)

    def _unpack(self, letter_batch: LetterBatch) -> list[Entry]:
        del self.queue.letter_batches[letter_batch]
        self.queue.unsent.pop(letter_batch, None)
        self.close_letter_batch(letter_batch)
        return [entry for entry in letter_batch.entries if entry.letter_batch is letter_batch]

    def mark_freeing_letter_batch(self) -> LetterBatch | None:
        """Mark and return any letter batch without room that keeps this partition's records from being deleted."""
        topic = self._coordinator.image.topics.get(self.topic_id)
        if topic is None or not topic.config.deletes_finished or not self.dying:
            return None
        letter_batch = self.entries[min(self.entries)].letter_batch
        if letter_batch is None or not letter_batch.lacks_room:
            return None
        letter_batch.frees_records = True
        return letter_batch

    def close_letter_batch(self, letter_batch: LetterBatch) -> None:
        """Put no further record into a letter batch."""
        if letter_batch is self._letter_batch:
            self._letter_batch = None

    def content_of(self, offset: int) -> JobContent | None:
        """Return the content of an open record, if it is cached."""
        return self._contents.get(offset)

    # ---- reading

    def first_lacking(self) -> int | None:
        """Return the lowest offset that could be delivered if its content were read again."""
        lacking = self.lacking
        while lacking:
            entry = self.entries.get(lacking[0])
            if entry is not None and entry.offset not in self._contents and self._may_give(entry):
                return entry.offset
            heapq.heappop(lacking)
        return None

    def take_ahead(self, contents: Sequence[JobContent], next_offset: int, last_epoch: int) -> None:
        """Take the records that follow `read_offset`, up to `next_offset`."""
        if next_offset <= self.read_offset:
            return
        contents = [content for content in contents if content.offset >= self.read_offset]
        self.ahead += contents
        self._count_ahead(sum(content.size for content in contents) + CACHED_BYTES * len(contents))
        self.read_offset, self.read_epoch, self.next_append_time_ms = next_offset, last_epoch, None
        if contents:
            self.queue.offering[self] = None
        self._pass_gap()

    def take_again(self, contents: Sequence[JobContent], first_offset: int, next_offset: int) -> None:
        """Take all records that the log has between two offsets. Open ones that it lacks were compacted."""
        read_offsets = {content.offset for content in contents}
        for content in contents:
            if (entry := self.entries.get(content.offset)) is not None:
                self.cache(entry, content)
        while (offset := self.first_lacking()) is not None and first_offset <= offset < next_offset:
            # One that was read has just become deliverable, as an earlier record of its key was dropped.
            if offset in read_offsets:
                return
            if (entry := self.entries[offset]).letter is not None:
                entry.is_compacted = True
                return
            self._discard(entry)

    def cache(self, entry: Entry, content: JobContent) -> None:
        """Keep the content of an open job that was read again, if it is needed now or the cache has capacity."""
        coordinator = self._coordinator
        has_capacity = coordinator.has_spare_cache and not coordinator.is_too_early(entry)
        if entry.offset not in self._contents and (has_capacity or self._may_give(entry)):
            self._contents[entry.offset] = content
            coordinator.cached_bytes += content.size + CACHED_BYTES
            self._offer(entry)

    def discard_without_letters(self, is_missing: Callable[[LetterPlace], bool]) -> None:
        """Drop the next jobs that have no record, as far as their dead letters are missing too."""
        while (offset := self.first_lacking()) is not None and self._coordinator.changes < STEP_CHANGES:
            letter = self.letter_to_read(self.entries[offset])
            if letter is None or not is_missing(letter):
                return
            self._discard(self.entries[offset])

    def _count_ahead(self, more_bytes: int) -> None:
        self.ahead_bytes += more_bytes
        self.queue.ahead_bytes += more_bytes
        self._coordinator.cached_bytes += more_bytes

    def forget_contents(self) -> None:
        """Free the memory of all records that were read, and ignore the reads that are under way."""
        self._count_ahead(-self.ahead_bytes)
        self._coordinator.cached_bytes -= sum(content.size + CACHED_BYTES for content in self._contents.values())
        self._contents = {}
        self.ahead.clear()
        self.lacking = sorted({*self.lacking, *self._ready, *(place.offset for place in self.suspects)})
        if self.suspects:
            self.queue.lacking_suspects[self] = None
        self._ready, self.suspects = [], []
        self.read_offset, self.read_epoch, self.next_append_time_ms = self.cursor, self.cursor_epoch, None
        self.generation += 1
        self.queue.to_plan[self] = None

    # ---- records that are removed without a settlement

    def cancel(self, entry: Entry) -> None:
        """An operator drops a job. A dying one is in a refused letter batch, and was counted as given up."""
        letter_batch = entry.letter_batch
        self.totals[Total.PURGED] += letter_batch is None and not entry.is_done
        self._drop(entry)
        if letter_batch is not None:
            letter_batch.entries.remove(entry)
            if not letter_batch.entries:
                self._unpack(letter_batch)

    def purge(self, offset: int) -> int:
        """Stop delivering jobs below an offset. Return how many wait there, with those for `purge_retried`."""
        waiting = self.waiting_below(offset)
        if offset > self.floor:
            self.floor = offset
            self._skip_to(offset, Total.PURGED)
        return waiting

    def purge_retried(self, entry: Entry) -> None:
        """Let the floor apply to a job that a retry has opened. A lease goes on (rule 48)."""
        if entry.lease is None:
            self._discard(entry)
        elif entry.letter is not None:
            del self.queue.by_letter[entry.letter]
            entry.letter = None
            self._note(entry.offset)

    def waiting_below(self, offset: int) -> int:
        """Return how many jobs below an offset are waiting. Records from the cursor on are counted by offsets."""
        waiting = sum(
            entry.offset < offset and entry.lease is None and entry.letter_batch is None and not self._is_stale(entry)
            for entry in self.entries.values()
        )
        return waiting + max(0, offset - max(self.cursor, self.lowest_offset))

    def on_log_start(self, offset: int) -> None:
        """The leader has said where the log starts."""
        if self.cursor == LOG_START:
            self.cursor = self.read_offset = self.log_start_offset = offset
            self.queue.dirty[self] = None
        elif offset > self.log_start_offset:
            self.log_start_offset = offset
            self._skip_to(offset, Total.VANISHED)

    def _skip_to(self, offset: int, total: Total) -> None:
        self.queue.dirty[self] = self.queue.to_sweep[self] = None
        self._stale = []
        if offset <= self.cursor:
            return
        self.totals[total] += offset - max(self.cursor, self.log_start_offset if total is Total.PURGED else 0)
        self.cursor, self.cursor_epoch, self.next_append_time_ms = offset, NO_EPOCH, None
        while self.ahead and self.ahead[0].offset < offset:
            self._count_ahead(-self.ahead.popleft().size - CACHED_BYTES)
        if offset > self.read_offset:
            self.read_offset, self.read_epoch = offset, NO_EPOCH
        self._pass_gap()
        self.queue.to_plan[self] = None

    def sweep(self) -> bool:
        """Drop waiting entries that are purged or deleted, as many as fit into this step. Return whether none is left.

        Leases go on (rule 48), and dead letters are still written.
        """
        if not self._stale:
            lowest = self.lowest_offset
            self._stale = sorted((offset for offset in self.entries if offset < lowest), reverse=True)
        while self._stale and self._coordinator.changes < STEP_CHANGES:
            entry = self.entries.get(self._stale.pop())
            if entry is not None and entry.lease is None and entry.letter_batch is None and self._is_stale(entry):
                self._discard(entry)
        return not self._stale

    def diverge(self, end_offset: int, last_epoch: int | None) -> None:
        """After an unclean election, the log has other records from this offset on, or none.

        `last_epoch` is the epoch of the preceding record. If it is None, the log may differ below too, and the next
        read will tell.
        """
        lost = [entry for entry in self.entries.values() if entry.offset >= end_offset]
        letter_batches = {entry.letter_batch: None for entry in lost if entry.letter_batch is not None}
        for entry in lost:
            self.totals[Total.VANISHED] += entry.letter_batch is None and not entry.is_done
            self._drop(entry)
        for letter_batch in letter_batches:
            self.repack(letter_batch)
        self.floor, self.log_start_offset = min(self.floor, end_offset), min(self.log_start_offset, end_offset)
        if end_offset <= self.cursor:
            self.cursor, self.cursor_epoch = end_offset, self.cursor_epoch if last_epoch is None else last_epoch
        self.end_offset, self._stale = None, []
        self.queue.dirty[self] = None
        self.forget_contents()

    def extend(self, cursor: int, floor: int) -> None:
        """Advance the cursor and floor, in the step that adds another page of a mirror's open jobs (rule 80)."""
        self.cursor, self.floor = cursor, floor
        self.queue.dirty[self] = None
        self.forget_contents()

    def clear(self, cursor: int = LOG_START, floor: int = 0) -> None:
        """Begin anew at an offset, without entries and totals."""
        for letter_batch in [letter_batch for letter_batch in self.queue.letter_batches if letter_batch.source is self]:
            self._unpack(letter_batch)
        for entry in self.entries.values():
            self._leave(entry)
            if entry.letter is not None:
                self.queue.by_letter.pop(entry.letter, None)
        self.queue.open_jobs -= len(self.entries)
        self._coordinator.open_jobs -= len(self.entries)
        self.entries, self.changed, self._keys, self.has_unordered = {}, {}, {}, False
        self._ready, self.suspects, self.lacking, self._stale = [], [], [], []
        self.cursor, self.cursor_epoch, self.floor, self.log_start_offset = cursor, NO_EPOCH, floor, 0
        self.totals = [0] * len(Total)
        self.is_cleared = True
        self.queue.dirty[self] = None
        self.forget_contents()
