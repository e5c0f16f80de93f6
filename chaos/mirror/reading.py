"""Observers of a chaos run with a mirror: one records the copy's progress, and one reads all logs at the end."""

import asyncio
import contextlib
import zlib
from typing import Any

import grpc

from penstock.chaos.cluster import Cluster
from penstock.chaos.history import value_of
from penstock.chaos.mirror.clients import RETRY_S, admin_of
from penstock.chaos.mirror_options import TARGET
from penstock.chaos.workload.options import COMPACTED, Access
from penstock.chaos.workload.process import Common, FinalReadError, Process
from penstock.client import Admin, Consumer, PenstockError, Record, TopicPartition
from penstock.client.records import Isolation
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1.mirror_service_pb2_grpc import MirrorServiceStub

WATCH_S = 1.0
PROMOTING_POLL_S = 0.02
ASK_TIMEOUT_S = 2.0
MOST_RECORDS = 5_000
_CHANNEL = [("grpc.use_local_subchannel_pool", 1)]


class TargetWatcher(Process):
    """Records how far the copy is, and which topics have stopped partitions."""

    def __init__(self, common: Common, access: Access, cluster: Cluster) -> None:
        super().__init__(common, TARGET, "watch", 1, access)
        self.stopped: dict[str, str] = {}
        """The problem of each topic that was ever shown as stopped."""
        self.total_end = 0
        """The sum of all partitions' ends, as last seen."""
        self._cluster = cluster

    async def run(self) -> None:
        """See Process."""
        async with admin_of(self.access) as admin:
            while await self.pause(WATCH_S):
                async with self._channel() as channel:
                    await self._mirrored(channel)
                with contextlib.suppress(PenstockError):
                    await self.record_ends(admin, "copied")

    async def record_ends(self, admin: Admin, f: str) -> None:
        """Ask for the ends of all partitions. Raises PenstockError."""
        began = self.recorder.now()
        ends: list[tuple[str, int, int]] = []
        for plan in self.common.options.topics:
            found = await admin.list_offsets(plan.name, isolation="read_uncommitted")
            ends += [(one.topic, one.partition, one.offset) for one in found]
        self.recorder.read(self.name, f, began, ends=ends)
        self.total_end = sum(end for *_, end in ends)

    async def until_promoting(self) -> None:
        """Wait until the promotion of a topic, which will make it writable at the target, has begun."""
        while True:
            async with self._channel() as channel:
                while (topics := await self._mirrored(channel)) is not None:
                    if any(one.status == pb.MIRROR_STATUS_PROMOTING for one in topics):
                        return
                    await asyncio.sleep(PROMOTING_POLL_S)
            await asyncio.sleep(RETRY_S)

    def _channel(self) -> grpc.aio.Channel:
        return grpc.aio.insecure_channel(self._cluster.client_address(self.rng.choice(self._cluster.voters)), _CHANNEL)

    async def _mirrored(self, channel: grpc.aio.Channel) -> list[pb.MirroredTopic] | None:
        """Return what a node reports of the mirrored topics, or None if it does not answer."""
        try:
            answer = await MirrorServiceStub(channel).ListMirrors(pb.ListMirrorsRequest(), timeout=ASK_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            return None
        for topic in answer.topics:
            if topic.stopped_partitions and topic.name not in self.stopped:
                self.stopped[topic.name] = topic.problem
                self.recorder.note(self.name, "mirror_stopped", topic=topic.name, problem=topic.problem)
        return list(answer.topics)


class WholeLogReader(Process):
    """Reads all partitions of a healthy cluster to which nobody writes. After an error it reads the partition anew."""

    def __init__(self, common: Common, host: str, access: Access) -> None:
        super().__init__(common, host, "final", 1, access)
        self.lasting: dict[str, set[int]] = {}
        """The committed values that compaction will not remove, by topic."""
        self._last_error = "no answer"

    async def read(self, isolations: tuple[Isolation, ...], patience_s: float) -> None:
        """Record everything. Raises FinalReadError after `patience_s`."""
        try:
            async with asyncio.timeout(patience_s), admin_of(self.access) as admin:
                unread = [(one, isolation) for one in await self._partitions(admin) for isolation in isolations]
                while unread:
                    try:
                        await self._read_log(admin, *unread[-1])
                        unread.pop()
                    except PenstockError as error:
                        await self._failed(error)
        except TimeoutError:
            message = f"{self.name} was not done after {patience_s:.0f} s; last error: {self._last_error}"
            raise FinalReadError(message) from None
        self.recorder.note(self.name, "final_read")

    async def _failed(self, error: PenstockError) -> None:
        self._last_error = str(error)
        await asyncio.sleep(RETRY_S)

    async def _partitions(self, admin: Admin) -> list[TopicPartition]:
        while True:
            try:
                topics = await admin.list_topics()
            except PenstockError as error:
                await self._failed(error)
            else:
                return [TopicPartition(topic.name, one.partition) for topic in topics for one in topic.partitions]

    async def _read_log(self, admin: Admin, partition: TopicPartition, isolation: Isolation) -> None:
        """Read up to the high watermark. So at read_committed it waits until open transactions have ended."""
        began, (topic, index) = self.recorder.now(), partition
        (start,) = await admin.list_offsets(topic, "earliest", partitions=[index])
        (end,) = await admin.list_offsets(topic, "latest", partitions=[index], isolation="read_uncommitted")
        rows: list[list[Any]] = []
        async with Consumer(
            self.access.bootstrap, isolation=isolation, address_map=self.access.address_map
        ) as consumer:
            await consumer.assign({partition: start.offset})
            while consumer.position(partition) < end.offset:
                rows += map(_row, await consumer.poll(MOST_RECORDS, RETRY_S))
        bounds = {"topic": topic, "partition": index, "start": start.offset, "end": end.offset}
        self.recorder.read(self.name, "final_log", began, isolation=isolation, **bounds, records=rows)
        if isolation == "read_committed":
            latest = {key if topic == COMPACTED else offset: value for offset, value, key, *_ in rows}
            self.lasting.setdefault(topic, set()).update(latest.values())


def _row(record: Record) -> list[Any]:
    crc = None if record.value is None else zlib.crc32(record.value)
    headers = [[name, _text(value)] for name, value in record.headers]
    return [record.offset, value_of(record.value, record.headers), _text(record.key), crc, headers, record.timestamp_ms]


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode("latin-1")
