"""One Subscribe stream: it runs its own consumer, and sends that consumer's records to the client.

Memory is bounded: a consumer fetches only a little ahead, and nothing is read while the client takes no response.
`reading` is that consumer. With the option `until_end`, the stream ends after the records that exist already.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from penstock.client.consumer.end_offsets import EndOffsetTracker
from penstock.client.consumer.group.reader import ConsumerGroupReader
from penstock.client.consumer.runtime import ConsumerRuntime
from penstock.client.consumer.unread import partition_names
from penstock.client.errors import CommitFailedError
from penstock.client.records import CommitPoint, Isolation, Record, TopicPartition
from penstock.node.coordinators.group.membership.core import group_state
from penstock.node.process.clock import monotonic_ms
from penstock.node.services.subscriptions import consuming
from penstock.node.services.subscriptions.deliveries import (
    Partition,
    ResponseEndOffset,
    UnacknowledgedDeliveryTracker,
    gathering_s,
)
from penstock.node.services.subscriptions.messages import divided, response
from penstock.node.services.subscriptions.requests import SubscribeOptions, over
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata
from penstock.v1.group_service_pb2 import GROUP_STATE_STABLE

LOOK_S = 1.0
"""How often a member that waits for acknowledgements tells its group that it is still alive."""
POLL_S = 0.5
"""How long to wait for records before a stream with `until_end` checks again whether it is at the end."""
IDLE_POLL_S = 60.0
"""The poll timeout of other streams, since many short polls would overload a node. `SubscribeStreamHandler.look` wakes
a stream that must end."""
OPEN_TRANSACTION_MS = 5_000
"""How long a stream with `until_end` and no group lets the transactions take that were open at its beginning."""


class SubscriberAckHandler:
    """The acknowledgements of a stream in a consumer group: tracks the sent responses, and commits their offsets.

    Takes part in rebalances: a partition is given up when all its records that were sent are acknowledged, or when the
    rebalance timeout ends. Loop thread only.
    """

    is_stopping = False
    """See RevocationDrainer. A node sends no outputs, so nothing depends on it."""

    def __init__(
        self, group: ConsumerGroupReader, most_records: int, timeout_ms: int, now_ms: Callable[[], int]
    ) -> None:
        self._group = group
        self._most = most_records  # the limit on unacknowledged records
        self._timeout_ms = timeout_ms
        self._now_ms = now_ms
        self._deliveries = UnacknowledgedDeliveryTracker()
        self._changed = asyncio.Event()
        self._is_over = False
        group.drive(self)  # the group calls `drain` and `lost` in rebalances, and leaves committing to this object

    def sent(self, records: Sequence[Record]) -> int:
        """Note that a response with these records is sent. Return its number."""
        ends = {
            (record.topic, record.partition): ResponseEndOffset(record.offset + 1, record.leader_epoch)
            for record in records
        }
        return self._deliveries.send(ends, len(records), self._now_ms())

    async def acknowledge(self, number: int, *, all_before: bool) -> None:
        """Acknowledge a response that the client has processed. Return when the resulting offsets are committed.

        Raises SUBSCRIPTION_ENDED, PARTITION_NOT_OWNED, and other errors of commits.
        """
        self._check_going_on()
        lost_partitions = self._deliveries.acknowledge(number, all_before=all_before)
        self._changed.set()
        committable = self._deliveries.due()
        if committable:
            try:
                await self._group.commit(_points(committable))
            except CommitFailedError:
                self._check_going_on()
                raise _given_away(tuple(committable)) from None
            self._deliveries.committed(committable)
        if lost_partitions:
            raise _given_away(lost_partitions)

    def end(self) -> None:
        """The stream is over: nothing more can be acknowledged."""
        self._is_over = True

    def _check_going_on(self) -> None:
        if self._is_over:
            raise over()

    async def wait_for_credit(self) -> int:
        """Wait until more records may be sent. Return how many. Raises SUBSCRIPTION_ENDED after the timeout."""
        while self._deliveries.records >= self._most:
            self.check_time()
            self._group.ask()  # counts as a poll, or the member would exceed its max poll interval
            await self._wait(LOOK_S)
        self.check_time()
        return self._most - self._deliveries.records

    @property
    def are_complete(self) -> bool:
        """Whether everything that was sent is acknowledged."""
        return not self._deliveries.records

    @property
    def responses(self) -> int:
        """How many responses are not acknowledged."""
        return self._deliveries.responses

    @property
    def oldest_ms(self) -> int | None:
        """When the oldest unacknowledged response was sent, or None if all are acknowledged."""
        return self._deliveries.oldest_ms

    async def wait_until_complete(self, timeout_s: float) -> None:
        """Wait until everything that was sent is acknowledged, or for the timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                while not self.are_complete:
                    await self._wait(None)
        except TimeoutError:
            return

    def check_time(self) -> None:
        """Raise SUBSCRIPTION_ENDED if a response was not acknowledged in time."""
        oldest_ms = self._deliveries.oldest_ms
        if oldest_ms is not None and self._now_ms() - oldest_ms >= self._timeout_ms:
            text = f"a response was not acknowledged for {self._timeout_ms / 1000:g} s (acknowledge_timeout)"
            raise PenstockError(Reason.SUBSCRIPTION_ENDED, f"{text}: other members get its records. Subscribe again")

    async def drain(self, partitions: tuple[TopicPartition, ...]) -> Mapping[TopicPartition, int | CommitPoint]:
        """Wait until these revoked partitions have no unacknowledged records. Return the offsets to commit."""
        while self._deliveries.has(partitions):
            await self._wait(None)
        committable = {key: end for key, end in self._deliveries.due().items() if TopicPartition(*key) in partitions}
        self._deliveries.committed(committable)
        return _points(committable)

    def lost(self, partitions: tuple[TopicPartition, ...]) -> None:
        """Forget partitions that the member has lost. With `drain`, this implements RevocationDrainer."""
        self._deliveries.lose(partitions)
        self._changed.set()

    async def _wait(self, timeout_s: float | None) -> None:
        self._changed.clear()
        try:
            async with asyncio.timeout(timeout_s):
                await self._changed.wait()
        except TimeoutError:
            return


def _given_away(partitions: Sequence[Partition]) -> PenstockError:
    names = ", ".join(f"{topic}-{partition}" for topic, partition in partitions[:5])
    text = f"the group has given {names} to another member, which gets the records again that were not acknowledged"
    return PenstockError(Reason.PARTITION_NOT_OWNED, text)


def _points(ends: Mapping[tuple[str, int], ResponseEndOffset]) -> dict[TopicPartition, CommitPoint]:
    return {TopicPartition(*partition): CommitPoint(*end) for partition, end in ends.items()}


@dataclass(frozen=True, slots=True)
class SubscribeCallContext:
    """The callbacks through which a stream uses its gRPC call and its node."""

    send: Callable[[bytes], Awaitable[None]]
    """Sends a serialized response. Returns when the client can take more."""
    pause_s: Callable[[int], float]
    """Notes the size of a response that was sent, and returns for how long nothing more may be sent."""
    check: Callable[[], None]
    """Raises if the stream may not go on."""
    position: Callable[[int], str]
    """Returns the `position` of the response with this number: the token with which the client acknowledges it."""
    group: Callable[[], ConsumerGroupMetadata | None]
    """Returns the group in the latest metadata."""
    turn: Callable[[], Awaitable[None]]
    """Returns when the event loop has time for another response."""


class SubscribeStreamHandler:
    """The server's side of one Subscribe stream. Start and run it once, then end and close it. Loop thread only."""

    def __init__(self, options: SubscribeOptions, reading: ConsumerRuntime, client: SubscribeCallContext) -> None:
        self._options = options
        self._reading = reading
        self._client = client
        self._ends = EndOffsetTracker(reading)
        """For `until_end`: each partition's end when this stream first looked it up, or where compaction got to."""
        self._next_check_ms = monotonic_ms() + OPEN_TRANSACTION_MS
        self.acknowledgements: SubscriberAckHandler | None = None
        if reading.group is not None:
            self.acknowledgements = SubscriberAckHandler(
                reading.group, options.max_unacknowledged, options.acknowledge_timeout_ms, monotonic_ms
            )

    async def start(self) -> None:
        """Start the consumer. In a group, return when it has joined or failed to. Raises PenstockError."""
        await consuming.start(self._reading, self._options.offsets)
        if (group := self._reading.group) is not None:
            with group.waiting():  # the wait counts as a poll
                await self._reading.fetcher.wait(lambda: group.membership.joined)

    async def run(self) -> None:
        """Send records until there are no more to wait for. Raises PenstockError."""
        await self._pause(0)  # the client may still be throttled because of its earlier streams
        poll_s = POLL_S if self._options.until_end else IDLE_POLL_S
        while not (self._options.until_end and await self._is_at_end()):
            max_records = self._options.max_records
            if self.acknowledgements is not None:
                max_records = min(max_records, await self.acknowledgements.wait_for_credit())
                await self._gather(self.acknowledgements, max_records)
            records = await self._reading.polling.poll(max_records, poll_s)
            self._client.check()
            await self._send(records)
        if self.acknowledgements is None and (doubts := self._ends.doubts()):
            raise PenstockError(Reason.SUBSCRIPTION_ENDED, f"{'; '.join(doubts)}. Subscribe again from the beginning")
        self._ends.warn()

    def look(self) -> None:
        """Check whether the stream may go on. If not, wake the waiting poll and make it raise the error."""
        fetcher = self._reading.fetcher
        try:
            self._client.check()
            if self.acknowledgements is not None:
                self.acknowledgements.check_time()
        except PenstockError as error:
            if not fetcher.errors:
                fetcher.errors.append(error)
                fetcher.wake()

    async def _gather(self, acknowledgements: SubscriberAckHandler, max_records: int) -> None:
        """Let records accumulate while the client is busy. They do not count as delivered until they are sent."""
        fetched = sum(cursor.fetch_offset - cursor.position for cursor in self._reading.fetcher.ready)
        wait_s = gathering_s(acknowledgements.responses, fetched, max_records)
        if wait_s:
            await acknowledgements.wait_until_complete(wait_s)

    def end(self) -> None:
        """The stream is over: nothing more can be acknowledged."""
        if self.acknowledgements is not None:
            self.acknowledgements.end()

    async def close(self) -> None:
        """End the consumer. It leaves its group."""
        try:
            await self._reading.finish(told=True, is_orderly=False)  # `told` skips the call of a rebalance listener
        finally:
            await self._reading.close(leave=True)

    async def _send(self, records: Sequence[Any]) -> None:
        """Send records in one or more responses. All count as sent from now on, so that the group waits for them."""
        acknowledgements = self.acknowledgements
        if acknowledgements is None:
            for part in divided(records):
                await self._client.turn()
                payload = response(part, as_text=self._options.as_text)
                await self._client.send(payload)
                await self._pause(len(payload))
            return
        # A list, not a generator: all parts are noted as sent before the first wait.
        for number, part in [(acknowledgements.sent(part), part) for part in divided(records)]:
            await self._client.turn()
            if self._options.auto_acknowledge:
                await acknowledgements.acknowledge(number, all_before=False)
            payload = response(part, self._client.position(number), as_text=self._options.as_text)
            await self._send_in_time(payload)
            await self._pause(len(payload))

    async def _send_in_time(self, payload: bytes) -> None:
        """Send a group member's response. End the stream if the client does not read it in the acknowledge timeout."""
        try:
            async with asyncio.timeout(self._options.acknowledge_timeout_ms / 1000):
                await self._client.send(payload)
        except TimeoutError:
            text = f"the client took no response for {self._options.acknowledge_timeout_ms / 1000:g} s"
            raise PenstockError(Reason.SUBSCRIPTION_ENDED, f"{text} (acknowledge_timeout). Subscribe again") from None

    async def _pause(self, size: int) -> None:
        """Wait while a quota throttles the client. Meanwhile keep the member alive in its group."""
        left_s = self._client.pause_s(size)
        while left_s > 0:
            if self._reading.group is not None:
                self._reading.group.ask()
            await asyncio.sleep(min(left_s, LOOK_S))
            left_s = min(left_s - LOOK_S, self._client.pause_s(0))  # the quota may have been raised meanwhile

    # -- until_end

    async def _is_at_end(self) -> bool:
        """Whether all records up to the end offsets in `_ends` have been sent and acknowledged."""
        if self.acknowledgements is not None and not (self.acknowledgements.are_complete and self._has_its_share()):
            return False
        partitions = self._reading.assignment()
        new = [partition for partition in partitions if partition not in self._ends.offsets]
        if new:
            # A group's next stream gets what lies behind an open transaction. Without a group, there is only this one.
            isolation: Isolation | None = "read_uncommitted" if self.acknowledgements is None else None
            await self._ends.add(await self._reading.ends_of(new, "latest", isolation))
        positions = {partition: self._reading.position(partition) for partition in self._reading.assignment()}
        reached = await self._ends.reached(positions)
        if self.acknowledgements is None and self._options.read_committed and monotonic_ms() >= self._next_check_ms:
            await self._check_not_held_back({one: positions[one] for one in positions.keys() - reached})
        # The group may change the assignment while the leaders are asked.
        return tuple(reached) == partitions == self._reading.assignment()

    async def _check_not_held_back(self, unfinished: Mapping[TopicPartition, int]) -> None:
        """Raise SUBSCRIPTION_ENDED if all of these positions are at open transactions."""
        stable = await self._reading.ends_of(unfinished, "latest", "read_committed")
        self._next_check_ms = monotonic_ms() + round(1000 * LOOK_S)
        if unfinished and all(position >= stable[one] for one, position in unfinished.items()):
            text = f"an open transaction holds back the remaining records of {partition_names(unfinished)}"
            raise PenstockError(Reason.SUBSCRIPTION_ENDED, f"{text}. Subscribe again, with `offsets` to go on")

    def _has_its_share(self) -> bool:
        """Whether the group has given this member its whole target assignment."""
        group, reader = self._client.group(), self._reading.group
        member = None if group is None or reader is None else group.members.get(reader.membership.member_id)
        if group is None or member is None or group_state(group) != GROUP_STATE_STABLE:
            return False
        return len(member.owned) == len(self._reading.assignment())
