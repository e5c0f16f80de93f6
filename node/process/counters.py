"""What a node counts while it works, for its metrics. Plain numbers: counting must cost next to nothing.

Loop thread only.
"""

from collections import Counter, deque
from time import perf_counter

from penstock.storage.durations import DurationHistogram

MAX_TOPICS = 1_000
"""How many topics are counted by name. The traffic of all others is counted together, as OTHER_TOPICS."""
MAX_FAULTS = 1_000
"""How many of a coordinator's latest faults are remembered."""
OTHER_TOPICS = "(other)"
"""The label for all other topics. No real topic can have this name."""


GRPC, KAFKA = "grpc", "kafka"
"""The labels of the two protocols."""
SAME_RACK, OTHER_RACK, UNKNOWN_RACK = "same", "other", "unknown"
"""Where a consumer is, as seen from this node."""


class TopicTrafficCounters:
    """What clients and coordinators appended to a topic's partitions on this node, and what readers got from them."""

    __slots__ = ("received_batches", "received_bytes", "received_records", "sent_bytes", "sent_records")

    def __init__(self) -> None:
        self.received_batches = self.received_records = self.received_bytes = 0
        self.sent_records = self.sent_bytes = 0


class ReplicationWaitTimer:
    """A timer of how long batches of one partition wait for the in-sync replicas, one batch at a time."""

    __slots__ = ("_durations", "_end", "_since_s")

    def __init__(self, durations: DurationHistogram) -> None:
        self._durations = durations
        self._end = 0
        self._since_s = 0.0  # 0: nothing is being measured

    def look(self, durable_end: int, high_watermark: int) -> None:
        """Update the timer after the leader's durable end or the high watermark has moved."""
        if self._since_s:
            if high_watermark < self._end:
                return
            self._durations.add(perf_counter() - self._since_s)
            self._since_s = 0.0
        if durable_end > high_watermark:
            self._end, self._since_s = durable_end, perf_counter()

    def stop(self) -> None:
        """Abandon the measurement, because the leadership has ended."""
        self._since_s = 0.0


class NodeCounters:
    """All counters of a node, since it started."""

    def __init__(self) -> None:
        self.topics: dict[str, TopicTrafficCounters] = {}
        """The traffic counters by topic name."""
        self.acknowledging = DurationHistogram()
        """The time from the append of a batch to its acknowledgement."""
        self.replicating = DurationHistogram()
        """The time from when a batch is durable on its leader until it is on all in-sync replicas."""
        self.requests: Counter[tuple[str, str]] = Counter()
        """The number of requests, by protocol and call."""
        self.errors: Counter[tuple[str, str, str]] = Counter()
        """The number of errors, by protocol, call and reason."""
        self.running: Counter[tuple[str, str]] = Counter()
        """Requests that are not answered yet, by protocol and call."""
        self.sent_bytes = dict.fromkeys((SAME_RACK, OTHER_RACK, UNKNOWN_RACK), 0)
        """The bytes of batches sent to consumers, by the locality of the consumer's rack."""
        self.restarts: Counter[str] = Counter()
        """Coordinators that were started again after an unexpected error, by the internal topic that they use."""
        self.faults: dict[tuple[str, int], deque[int]] = {}
        """When these coordinators failed, by topic and partition, in ms of the monotonic clock."""

    def topic(self, name: str) -> TopicTrafficCounters:
        """Return the counters of a topic, which its partitions share."""
        if name not in self.topics and len(self.topics) >= MAX_TOPICS:
            name = OTHER_TOPICS
        return self.topics.setdefault(name, TopicTrafficCounters())

    def note_fault(self, topic: str, partition: int, now_ms: int) -> None:
        """Count a coordinator that failed."""
        self.restarts[topic] += 1
        self.faults.setdefault((topic, partition), deque(maxlen=MAX_FAULTS)).append(now_ms)

    def forget_topic(self, name: str) -> None:
        """Drop the counters of a deleted topic."""
        self.topics.pop(name, None)
