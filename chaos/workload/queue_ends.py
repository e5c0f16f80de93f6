"""Creates a queue (Kafka's share group) for a chaos run, and at the end reads its progress and its dead letters."""

import asyncio
from datetime import timedelta
from typing import Any, NamedTuple

import grpc

from penstock.chaos.history import value_of
from penstock.chaos.workload.options import Workers
from penstock.chaos.workload.process import Process
from penstock.client import Admin, Consumer, PenstockError, Record
from penstock.protocol.calls import answer_of
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub

TIMEOUT_S = 10.0
RETRY_S = 0.25
LETTER_HEADER = "penstock.dead-letter."
COUNTS = ("waiting", "leased", "dying", "done", "given_up", "expired", "purged", "vanished")
"""The counters of jobs in a queue's summary."""


class Standing(NamedTuple):
    """The progress of a queue. It is drained if all jobs are finished."""

    ends: list[tuple[str, int, int]]
    """Topic, partition, and the end of its log."""
    counts: dict[str, int]
    is_drained: bool


class QueueEnds:
    """Sets up a queue and examines it at the end. Calls that retry run until they succeed or are cancelled."""

    def __init__(self, process: Process, options: Workers) -> None:
        self.last_error = "no answer"
        self._process = process
        self._access = process.access
        self._options = options
        self._queue = process.common.topic(options.queue)
        self._topics = [process.common.topic(name) for name in options.topics]
        self._dead = process.common.topic(options.dead_letter_topic)

    async def create(self) -> None:
        """Create the queue, wait until its coordinator answers, and record its settings."""
        options, began = self._options, self._process.recorder.now()
        settings: dict[str, Any] = {"max_deliveries": options.max_deliveries, "ordered": options.ordered}
        settings["dead_letter_topic"] = self._dead
        request = pb.CreateQueueRequest(queue=self._queue, topics=self._topics, settings=pb.QueueSettings(**settings))
        request.settings.lease.FromTimedelta(timedelta(seconds=options.lease_s))
        while await self.standing() is None:
            await self._ask("CreateQueue", request)
            await asyncio.sleep(RETRY_S)
        self._note("queue", began, topics=self._topics, lease_s=options.lease_s, **settings)

    async def standing(self) -> Standing | None:
        """Return the queue's progress, or None if no node answers."""
        described: pb.DescribeQueueResponse | None = await self._ask(
            "DescribeQueue", pb.DescribeQueueRequest(queue=self._queue)
        )
        ends = None if described is None else await self._ends(self._topics)
        if described is None or ends is None:
            return None
        counts = {name: getattr(described.summary.counts, name) for name in COUNTS}
        starts = {(one.topic, one.partition): one.start_offset for one in described.partitions}
        is_at_ends = all(starts.get((topic, partition), 0) >= end for topic, partition, end in ends)
        return Standing(ends, counts, is_at_ends and not counts["leased"] and not counts["dying"])

    async def note_letters(self) -> None:
        """Record all dead letters."""
        began = self._process.recorder.now()
        while (letters := await self._letters()) is None:  # noqa: ASYNC110  the cluster must be polled
            await asyncio.sleep(RETRY_S)
        self._note("dead_letters", began, letters=[_row(letter) for letter in letters])

    async def _letters(self) -> list[Record] | None:
        ends = await self._ends([self._dead])
        if ends is None:
            return None
        letters: list[Record] = []
        try:
            async with Consumer(
                self._access.bootstrap, isolation="read_uncommitted", address_map=self._access.address_map
            ) as consumer:
                await consumer.assign_topics([self._dead], start="earliest")
                while len(letters) < sum(end for *_, end in ends):
                    letters += await consumer.poll()
        except PenstockError as error:
            self.last_error = str(error)
            return None
        return letters

    async def _ends(self, topics: list[str]) -> list[tuple[str, int, int]] | None:
        access = self._access
        try:
            async with Admin(
                access.bootstrap, timeout_ms=int(1000 * TIMEOUT_S), address_map=access.address_map
            ) as admin:
                return [
                    (topic, end.partition, end.offset)
                    for topic in topics
                    for end in await admin.list_offsets(topic, "latest", isolation="read_uncommitted")
                ]
        except PenstockError as error:
            self.last_error = str(error)
            return None

    async def _ask(self, method: str, request: object) -> Any:
        """Return the first answer of a node, or None."""
        for advertised in self._access.bootstrap.split(","):
            address = self._access.address_map.get(advertised, advertised)
            async with grpc.aio.insecure_channel(address, [("grpc.use_local_subchannel_pool", 1)]) as channel:
                try:
                    return await answer_of(getattr(QueueServiceStub(channel), method)(request, timeout=TIMEOUT_S))
                except PenstockError as error:
                    if error.reason is not Reason.UNKNOWN_QUEUE:
                        self.last_error = str(error)
        return None

    def _note(self, f: str, began: float, **fields: Any) -> None:
        self._process.recorder.read(self._process.name, f, began, queue=self._queue, **fields)


def _row(letter: Record) -> list[Any]:
    headers = {name.removeprefix(LETTER_HEADER): (value or b"").decode() for name, value in letter.headers}
    origin = headers["topic"], int(headers["partition"]), int(headers["offset"])
    return [letter.offset, *origin, value_of(letter.value), int(headers["attempts"])]
