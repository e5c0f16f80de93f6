"""Chooses the partition of a record: by the murmur2 hash of its key, as Kafka's clients do.

Records without a key stick to one partition until its batch is closed, so that they fill whole batches. A slow
partition's batch stays open longest, so the next one is drawn from those that can send a batch soonest.
A "lane" is the queue of one partition's unsent batches.
"""

import random

from penstock.client.errors import InvalidRequestError, UnknownPartitionError, UnknownTopicError
from penstock.client.producer.accumulator import RECORD_OVERHEAD, RecordAccumulator
from penstock.client.producer.produce_stream import PartitionSendQueue
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Reason


def next_sticky(rng: random.Random, partitions: int, present: int | None) -> int:
    """Choose the next partition for records without a key: not the `present` one, if the topic has others.

    The choice is uniform. If `present` is None, no partition is left out.
    """
    if partitions < 2:
        return 0
    if present is None:
        return rng.randrange(partitions)
    chosen = rng.randrange(partitions - 1)
    return chosen + 1 if chosen >= present else chosen


_READY, _BUSY, _FAILING, _LEADERLESS = range(4)


def _trouble(lane: PartitionSendQueue) -> int:
    """Return how far a lane is from writing a new batch at once."""
    if lane.stream is None:
        return _LEADERLESS
    flights = lane.window.flights
    if lane.lacks_replicas or lane.stream.trouble is not None or (flights and flights[0].error is not None):
        return _FAILING
    return _READY if lane.window.has_capacity and not lane.closed else _BUSY


class TopicPartitioner:
    """The partitioner of one topic, also called its "route": it has the partitions' lanes, and chooses among them.

    A topic that was deleted and created again has another id and another route.
    """

    def __init__(self, topic_id: bytes, topic: str, accumulator: RecordAccumulator, rng: random.Random) -> None:
        self.topic_id = topic_id
        self.topic = topic
        self.lanes: list[PartitionSendQueue] = []
        self.is_closed = False
        """The topic was deleted, or the producer cannot send any more."""
        self._accumulator = accumulator
        self._rng = rng
        self._no_lane = PartitionSendQueue(topic_id, topic, -1)
        """The sticky lane of a compacted topic. It never has a batch. So each record without a key gets to `lane_of`,
        which refuses it."""
        self._not_chosen = PartitionSendQueue(topic_id, topic, -1)
        """The sticky lane before the first record. It never has a batch, so `lane_of` chooses another one."""
        self.sticky = self._not_chosen
        """The lane for records without a key, while its batch is not full."""
        self._needs_keys = False

    def add_lane(self, lane: PartitionSendQueue) -> None:
        """Add the lane of the next partition. This changes the partitions of keys."""
        self.lanes.append(lane)

    def require_keys(self, needed: bool) -> None:
        """Set whether the topic is compacted."""
        if needed is not self._needs_keys:
            self._needs_keys = needed
            self.sticky = self._no_lane if needed else self._not_chosen

    def check_open(self) -> None:
        """Raise UnknownTopicError if the route is closed."""
        if self.is_closed:
            message = f"topic {self.topic!r} was deleted"
            raise UnknownTopicError(Reason.UNKNOWN_TOPIC, message, {"topic": self.topic})

    def lane_of(self, key: bytes | None, partition: int | None, value: bytes | None) -> PartitionSendQueue:
        """Choose the lane of a record: its partition, else by its key, else the sticky lane until its batch is full.

        Raises UnknownPartitionError, and InvalidRequestError for a record without a key in a compacted topic.
        """
        if partition is not None:
            if key is None and self._needs_keys:
                raise self._keyless()
            if 0 <= partition < len(self.lanes):
                return self.lanes[partition]
            raise UnknownPartitionError(
                Reason.UNKNOWN_PARTITION,
                f"topic {self.topic!r} has partitions 0 to {len(self.lanes) - 1}, not {partition}",
                {"topic": self.topic, "partition": str(partition)},
            )
        if key is not None:
            return self.lanes[partition_of(key, len(self.lanes))]
        lane = self.sticky
        if lane is self._no_lane:
            raise self._keyless()
        batch = lane.open
        if batch is None or batch.bytes_left < (RECORD_OVERHEAD if value is None else RECORD_OVERHEAD + len(value)):
            return self._turn(lane)
        return lane

    def last_lane(self, partition: int | None) -> PartitionSendQueue:
        """Return the lane that `lane_of` chose for the last record without a key."""
        return self.sticky if partition is None else self.lanes[partition]

    def leave_if_failing(self) -> None:
        """Let the next record without a key choose another lane if the sticky one cannot be written, and another can.

        Its batch cannot be sent, so it would take records until it is full.
        """
        if self.sticky.partition >= 0 and (trouble := _trouble(self.sticky)) >= _FAILING:  # noqa: SIM102  two steps
            if any(_trouble(lane) < trouble for lane in self.lanes):
                self._end_turn(self.sticky)
                self.sticky = self._not_chosen

    def _keyless(self) -> InvalidRequestError:
        message = f"topic {self.topic!r} is compacted: every record must have a key"
        return InvalidRequestError(Reason.KEY_REQUIRED, message, {"topic": self.topic})

    def _turn(self, full: PartitionSendQueue) -> PartitionSendQueue:
        """Close the sticky lane's full batch and choose another sticky lane."""
        self._end_turn(full)
        lanes = self.lanes
        lane = lanes[next_sticky(self._rng, len(lanes), full.partition if full.partition >= 0 else None)]
        if _trouble(lane):
            troubles = [_trouble(one) for one in lanes]
            least = min(troubles)
            lanes = [one for one, trouble in zip(lanes, troubles, strict=True) if trouble == least]
            lane = lanes[next_sticky(self._rng, len(lanes), lanes.index(full) if full in lanes else None)]
        self.sticky = lane
        return lane

    def _end_turn(self, lane: PartitionSendQueue) -> None:
        if lane.open is not None:
            self._accumulator.close(lane)
            if lane.stream is not None:
                lane.stream.mark(lane)
