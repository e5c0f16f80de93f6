"""What a queue coordinator keeps in memory: an entry for each open job, and what its queues and partitions share. Pure.

`partition` has the states of an entry and their transitions. Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum
from typing import TYPE_CHECKING, NamedTuple

from penstock.node.coordinators.queue.deadlines import Deadlines
from penstock.node.coordinators.queue.letters import LetterPlace
from penstock.node.coordinators.queue.messages import NUMBER, Job
from penstock.node.coordinators.queue.suspects import Suspects
from penstock.protocol.dead_letter_rules import dead_letter_topic_of
from penstock.raft.metadata.image import EMPTY_IMAGE, TopicInfo
from penstock.raft.metadata.queues import QueueInfo

if TYPE_CHECKING:
    from penstock.node.coordinators.queue.partition import QueuePartition

SOON_MS = 10 * 60_000
"""Jobs that are due later than this get no more than a quarter of the cache."""
MAX_DYING = 10_000
"""A queue's cursors stop at this many unwritten dead letters. Each may have a reason of 1 KiB."""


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


class Parcel:
    """Records of one partition whose dead letters are published as one batch. It never grows after its step."""

    __slots__ = ("entries", "is_oversized", "number", "size", "source", "target_id", "target_partition")

    def __init__(self, number: bytes, source: "QueuePartition", target_id: bytes, target_partition: int) -> None:
        self.number = number
        self.source = source
        self.target_id = target_id
        """The id of the dead-letter topic, or empty if that did not exist."""
        self.target_partition = target_partition
        self.entries: list[Entry] = []
        self.size = 0
        self.is_oversized = False
        """Whether the parcel has a single record, and its last attempt was refused as too large."""


@dataclass(slots=True, eq=False, repr=False)
class Entry:
    """An open record."""

    partition: "QueuePartition"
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
    is_suspect: bool = False
    """Its latest delivery was lost, so the job may be what crashes workers."""
    limit: int = 0
    """For a suspect: how many suspects a worker may hold with it. 0 is no limit."""
    is_accused: bool = False
    """For a suspect: its last delivery was lost once with no other suspect that is kept apart. It is not stored."""
    turn: int = 0
    """For a suspect: lower turns are delivered first. This is not stored either."""
    letter: LetterPlace | None = None
    """The dead letter by which a retry has opened it. That has its content if the record is deleted."""
    due_ms: int = 0
    backoff_ms: int = 0
    """The delay with which a worker put the job back."""
    is_dated: bool = False
    """Whether the wall time was known when the back-off began, so the next coordinator may trust `due_ms` (rule 52)."""
    lease: Lease | None = None
    parcel: Parcel | None = None
    reason: str = ""
    """Why the job was given up, if it is in a parcel."""
    timer_ms: int = 0
    """If leased: when the lease ends (0 until its step is committed). If waiting: when the job is due (0 if now)."""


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
        """Return a number for a lease or a parcel."""
        self._counter += 1
        return NUMBER.pack(self.leader_epoch, self._counter)

    @property
    def has_spare_cache(self) -> bool:
        """Whether contents may be kept that no worker waits for."""
        return 2 * self.cached_bytes < self.cache_limit

    def is_too_early(self, entry: Entry) -> bool:
        """Whether a delayed job is due so late that its content should not take up room in the cache."""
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
        self.suspects = Suspects(self)
        self.offering_suspects: dict[QueuePartition, None] = {}
        """The partitions that may have a deliverable job in memory which `suspects` keeps apart."""
        self.to_plan: dict[QueuePartition, None] = {}
        """The partitions that may need a read."""
        self.to_sweep: dict[QueuePartition, None] = {}
        """The partitions that may have waiting entries below their floor or log start."""
        self.parcels: dict[Parcel, None] = {}
        self.unsent: dict[Parcel, None] = {}  # the parcels that wait to be published
        self.by_letter: dict[LetterPlace, Entry] = {}
        """The entries that have a `letter`."""

    def sets_of_partitions(self) -> Iterable[dict["QueuePartition", None]]:
        """Return all sets that a partition may be in."""
        return self.dirty, self.offering, self.offering_suspects, self.to_plan, self.to_sweep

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
