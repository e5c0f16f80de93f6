"""Programs without a client library: they call Publish at any node, several of them at once."""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any
from unittest import mock

from penstock.internal.v1.forward_pb2 import ForwardPublishRequest
from penstock.node.services.records import publish_delivery
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.records.publish_fast_path import PublishFastPath
from penstock.node.services.records.publish_forwarded import ForwardedBatchHandler
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import REUSED_REQUEST_ID, PenstockError
from penstock.protocol.reasons import Outcome as Effect
from penstock.protocol.reasons import Reason
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1 import producer_service_pb2_grpc
from tests.simulation.cluster.history import Appended, Attempt, Handled, History, Outcome
from tests.simulation.cluster.process import ClientProcess, Site, Topics
from tests.simulation.kernel.scheduler import Scheduler

EXPLAINED = frozenset(
    {
        Reason.UNKNOWN_TOPIC,
        Reason.UNKNOWN_PARTITION,
        Reason.NOT_SERVING,
        Reason.LEADER_NOT_AVAILABLE,
        Reason.NOT_LEADER,
        Reason.NOT_ENOUGH_REPLICAS,
        Reason.STORE_FULL,
        Reason.OVERLOADED,
        Reason.OUTCOME_UNKNOWN,
        Reason.EXPECTED_OFFSET_MISMATCH,
    }
)
"""Errors that faults explain, or other writers."""
AT_ONCE = 5
KEYS = [b"published-%d" % number for number in range(8)]
LIMITS_S = (0.3, 30.0)
"""How long the nodes of a world wait with a call."""
PATIENCE_S = 4.0
"""How long a call with a request_id is repeated."""
REUSED_IDS = 4


class PublishingClient(ClientProcess):
    """Makes some calls at once, so that they share batches: for one partition, or with keys for several. Some of them
    have a request_id and are repeated, also at other nodes, until there is an answer. Some cannot succeed, some have
    odd timestamps, and some callers give up: by a deadline, or by cancelling. In the end, when leaders have changed
    and logs were cleaned, some ids are used again for other records. `trimmed`: records may have been deleted."""

    def __init__(
        self, site: Site, topics: Topics, *, per_s: float = 4.0, limit: int = 200, trimmed: bool = False
    ) -> None:
        super().__init__(site)
        self.topics = topics
        self._per_s = per_s
        self._limit = limit
        self._trimmed = trimmed
        self._count = 0
        self._acknowledged: list[pb.PublishRequest] = []
        """The calls with a request_id and a partition that have succeeded."""
        self._stubs: Sequence[producer_service_pb2_grpc.ProducerServiceAsyncStub] = ()

    async def work(self) -> None:
        channels = self._connect()
        calls = []  # none waits for another: most calls during a fault would never be made
        while await self.pause(1 / self._per_s) and self._count < self._limit:
            node = self.rng.randrange(len(channels))
            calls += [asyncio.create_task(self._publish(request, node)) for request in self._requests()]
        await asyncio.gather(*calls)
        await self.stopping.wait()
        channels += self._connect()  # without keepalive, a channel stays with an address that its node has left
        await asyncio.gather(*map(self._reuse_id, self._acknowledged[:REUSED_IDS]))
        for channel in channels:
            await channel.close()

    def _connect(self) -> list[Any]:
        """Make further calls on new channels, and return those."""
        dial = self.dependencies().dial
        channels = [dial(address, None, ()) for address in self.site.bootstrap.split(",")]
        self._stubs = [producer_service_pb2_grpc.ProducerServiceStub(channel) for channel in channels]
        return channels

    def _requests(self) -> Iterator[pb.PublishRequest]:
        """Draw what is asked at once."""
        rng = self.rng
        topic = rng.choice(list(self.topics.counts))
        partition = rng.randrange(self.topics.counts[topic])
        for _ in range(rng.randint(1, AT_ONCE)):
            request = pb.PublishRequest(topic=topic)
            if self.topics.counts[topic] > 1 and rng.random() < 0.5:
                keys = sorted(rng.choices(KEYS, k=rng.choice((2, 3, 4))))
            else:
                keys, request.partition = KEYS[:1] * rng.choice((1, 1, 1, 3)), partition
                if rng.random() < 0.1:
                    request.expected_offset = 1
            for key in keys:
                request.records.add(key=key, value=self._new_value())
            if rng.random() < 0.3:
                request.request_id = self._unique()
            elif len(keys) == 1 and rng.random() < 0.1:
                request.records[0].timestamp_ms = rng.choice((-1, -(2**63)))
            yield request

    def _new_value(self) -> bytes:
        self._count += 1
        return b"%s-%d" % (self.name.encode(), self._count)

    async def _reuse_id(self, first: pb.PublishRequest) -> None:
        """Send new values with the id of a call. The history shows if they are given offsets that they do not have.

        There is one record more or one fewer. A leader cannot compare fewer with records that may have been deleted.
        """
        is_more = self._trimmed or len(first.records) == 1 or self.rng.random() < 0.3
        count = len(first.records) + (1 if is_more else -1)
        request = pb.PublishRequest.FromString(first.SerializeToString())
        del request.records[:]
        request.records.extend(pb.PublishRecord(key=KEYS[0], value=self._new_value()) for _ in range(count))
        await self._publish(request, self.rng.randrange(len(self._stubs)))

    async def _publish(self, request: pb.PublishRequest, node: int) -> None:
        partition = request.partition if request.HasField("partition") else None
        expected = request.expected_offset if request.HasField("expected_offset") else None
        parts = [
            Appended(self.name, tuple(record.value for record in records), request.topic, partition, expected, self.now)
            for _, records in groupby(request.records, key=lambda record: record.key)
        ]
        self.history.appended += parts
        give_up = self.now + PATIENCE_S
        is_repeated = request.request_id and partition is not None  # a key has another one after a topic has grown
        is_wrong = not request.request_id and expected is None and self.rng.random() < 0.1
        if is_wrong:
            request.records[-1].timestamp_ms = 1 << 60  # unless the topic has append times
        while True:
            outcome = await self._ask(request, node, parts, is_wrong=is_wrong)
            for part in parts:
                if part.outcome is not Outcome.UNKNOWN or outcome is Outcome.ACKED:
                    part.outcome = outcome  # what is refused later says nothing of an attempt that was not answered
            if outcome is Outcome.ACKED or not is_repeated or self.now > give_up or self.stopping.is_set():
                break
            node = self.rng.randrange(len(self._stubs))
            await asyncio.sleep(0.2 * self.rng.random())
            for part in parts:
                if part.outcome is Outcome.FAILED:  # this process may end before the next attempt is answered
                    part.outcome = Outcome.OPEN
        if outcome is Outcome.ACKED and request.request_id and partition is not None:
            self._acknowledged.append(request)
        for part in parts:
            part.ended = self.now
            self.trace(part.values, part.outcome.value, part.offsets)

    async def _ask(self, request: pb.PublishRequest, node: int, parts: list[Appended], *, is_wrong: bool) -> Outcome:
        """Make one call."""
        sent = pb.PublishRequest.FromString(request.SerializeToString())
        patience_s, cancels = self.rng.choice((0.05, 0.5, 2.0, 10.0)), self.rng.random() < 0.4
        try:
            async with asyncio.timeout(patience_s if cancels else None):
                response = await answer_of(self._stubs[node].Publish(sent, timeout=None if cancels else patience_s))
        except TimeoutError:
            return Outcome.UNKNOWN
        except PenstockError as error:
            for part in parts:
                part.error = str(error)
            is_reused = REUSED_REQUEST_ID in error.metadata and any(
                first.request_id == request.request_id for first in self._acknowledged
            )
            if not (error.reason in EXPLAINED or is_reused or (is_wrong and error.reason is Reason.INVALID_TIMESTAMP)):
                self.fault(f"publishing {_values(request.records)!r}: {error}", error)
            return Outcome.UNKNOWN if error.outcome is Effect.UNKNOWN else Outcome.FAILED
        placed = iter(response.records)
        for part in parts:
            records = [next(placed) for _ in part.values]
            part.partition = records[0].partition if part.partition is None else part.partition
            if {record.partition for record in records} != {part.partition}:
                self.fault(f"{part.values!r} was published to another partition")
            part.offsets = tuple(record.offset for record in records)
        return Outcome.ACKED


def _values(records: Iterable[Any]) -> tuple[bytes, ...]:
    return tuple(record.value or b"" for record in records)  # the dead letter of a tombstone has none


@contextlib.contextmanager
def watched(history: History, scheduler: Scheduler) -> Iterator[None]:
    """While this lasts, the history is told when nodes have calls of Publish open, and when they send their records.

    In some worlds nodes wait less than callers do, as with a low `produce_timeout_max_ms`. Otherwise a caller has
    nearly always left before it could hear what has become of its partitions.
    """
    batch_of, forward_request = publish_delivery.batch_of, publish_delivery._forward_request
    make, start, take = PublishHandler.__init__, ForwardedBatchHandler.start_forwarded, PublishFastPath.take
    limit_s = scheduler.rng("publish limit").choice(LIMITS_S)

    def host() -> str:
        return str(getattr(asyncio.get_running_loop(), "name", ""))

    def opened(request: pb.PublishRequest) -> Callable[[], None]:
        """Note a call, and return what notes its end."""
        history.handled.append(noted := Handled(host(), _values(request.records), scheduler.now))
        return lambda: setattr(noted, "ended", min(noted.ended, scheduler.now))

    def make_impatient(publisher: PublishHandler, *arguments: Any) -> None:
        make(publisher, *arguments)
        publisher.limit_s = min(publisher.limit_s, limit_s)

    def handled(handle: Any) -> Any:
        async def call(handler: Any, request: Any, *more: Any, **named: Any) -> Any:
            ended = opened(request.publish if isinstance(request, ForwardPublishRequest) else request)
            try:
                return await handle(handler, request, *more, **named)
            finally:
                ended()

        return call

    def note_and_take(fast_path: PublishFastPath, calls: list[Any]) -> None:
        for call in calls:
            call.on_end = opened(pb.PublishRequest.FromString(call.message))
        take(fast_path, calls)

    def note_and_start(handler: ForwardedBatchHandler, data: bytes, timeout_s: float, answer: Any) -> Any:
        ended = opened(ForwardPublishRequest.FromString(data).publish)
        try:
            stop = start(handler, data, timeout_s, lambda outcome: (ended(), answer(outcome)))
        except PenstockError:
            ended()
            raise
        return lambda: (ended(), stop())

    def note_and_build(records: Any, *more: Any) -> Any:
        history.attempts.append(Attempt(host(), _values(records), scheduler.now))
        return batch_of(records, *more)

    def note_and_forward(batch: Any) -> Any:
        request = forward_request(batch)
        history.attempts.append(Attempt(host(), _values(request.publish.records), scheduler.now))
        return request

    with (
        mock.patch.object(PublishHandler, "__init__", make_impatient),
        mock.patch.object(PublishHandler, "publish", handled(PublishHandler.publish)),
        mock.patch.object(ForwardedBatchHandler, "append_here", handled(ForwardedBatchHandler.append_here)),
        mock.patch.object(ForwardedBatchHandler, "start_forwarded", note_and_start),
        mock.patch.object(PublishFastPath, "take", note_and_take),
        mock.patch.object(publish_delivery, "batch_of", note_and_build),
        mock.patch.object(publish_delivery, "_forward_request", note_and_forward),
    ):
        yield
