"""The clients that only a chaos run with a mirror has: group members that move to the target, a trimmer, a prober."""

import asyncio
import contextlib
from collections.abc import Iterable

from penstock.chaos.history import payload, value_of
from penstock.chaos.mirror_options import SOURCE, TARGET
from penstock.chaos.workload.options import ORDERS, Access, Members
from penstock.chaos.workload.process import Common, Process, WorkloadError
from penstock.client import Admin, CommitPoint, Consumer, PenstockError, Producer, Record, TopicPartition

RETRY_S = 0.25
TIMEOUT_MS = 5_000
LIFE_S = 8.0
"""A member stays in its group for about this long."""
ABSENCE_S = (0.0, 0.5, 6.0)
"""How long its group is empty afterwards. Only then can the mirror change the group's offsets at the target."""
PROBE_TIMEOUT_MS = 1_500
PROBE_PAUSE_S = 1.0
UP_TO_END_SHARE = 0.3
"""Share of trims that delete all that is copied."""


class Clients:
    """Clients that stop together."""

    def __init__(self, common: Common) -> None:
        self.common = common
        self._tasks: list[asyncio.Task[None]] = []

    def start(self, processes: Iterable[Process]) -> None:
        """Start more clients."""
        self._tasks += [asyncio.create_task(process.run(), name=process.label) for process in processes]

    async def stop(self, patience_s: float) -> None:
        """Tell the clients to stop, and cancel them after `patience_s`. Raises WorkloadError if one has failed."""
        self.common.stopping.set()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=patience_s)
        await self.cancel()
        for task in self._tasks:
            if not task.cancelled() and (error := task.exception()) is not None:
                raise WorkloadError(f"{task.get_name()} ended: {type(error).__name__}: {error}") from error
        if self.common.faults:
            raise WorkloadError(self.common.faults[0])

    async def cancel(self) -> None:
        """Cancel all clients at once."""
        self.common.stopping.set()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


class SoleMember(Process):
    """The only member of a group in one cluster. It commits each poll, and now and then leaves and comes back.

    Since the group has no other member, it must never get a record below one of its acknowledged commits.
    """

    def __init__(self, common: Common, host: str, access: Access, options: Members, values: set[int]) -> None:
        """`values` are those that the group has got, in either cluster. The member adds to them."""
        super().__init__(common, host, f"{options.group}-member", 1, access)
        self._options = options
        self._values = values

    async def run(self) -> None:
        """See Process."""
        while not self.is_stopping:
            consumer = Consumer(
                self.access.bootstrap,
                topics=self._options.topics,
                group=self._options.group,
                start="earliest",
                isolation="read_committed",
                auto_commit=False,
                request_timeout_ms=2 * TIMEOUT_MS,
                address_map=self.access.address_map,
            )
            try:
                await consumer.open()
                until_s = self.soon(LIFE_S)
                while self.recorder.now() < until_s and await self.pause(self._options.paces_s[0]):
                    await self._poll(consumer)
            except PenstockError as error:
                self.recorder.failed_read(self.name, "consumed", error.reason.name, error.message)
            finally:
                with contextlib.suppress(PenstockError):
                    await consumer.close()
            self.next_life()
            await self.pause(RETRY_S + self.rng.choice(ABSENCE_S))

    async def _poll(self, consumer: Consumer) -> None:
        began = self.recorder.now()
        if records := await consumer.poll(self._options.most_records[0], RETRY_S):
            values = [value_of(one.value, one.headers) for one in records]
            rows = [[one.topic, one.partition, one.offset, value] for one, value in zip(records, values, strict=True)]
            self.recorder.read(self.name, "consumed", began, group=self._options.group, records=rows)
            self._values.update(values)
            self.progress.read += len(records)
            await self._commit(consumer, records)

    async def _commit(self, consumer: Consumer, records: list[Record]) -> None:
        points = {
            TopicPartition(one.topic, one.partition): CommitPoint(one.offset + 1, one.leader_epoch) for one in records
        }
        offsets = [[*partition, point.offset] for partition, point in points.items()]
        op = self.recorder.invoke(self.name, "group_commit", group=self._options.group, offsets=offsets)
        try:
            await consumer.commit(points)
        except PenstockError as error:  # some of the partitions may be committed
            self.recorder.complete(
                op, self.name, "info", "group_commit", error=error.reason.name, message=error.message
            )
        else:
            self.recorder.complete(op, self.name, "ok", "group_commit")


class CopiedTrimmer(Process):
    """Deletes old records at the source, but only those that the target has, so the mirror has no reason to stop."""

    def __init__(self, common: Common, source: Access, target: Access) -> None:
        super().__init__(common, SOURCE, "trim", 1, source)
        self._target = target
        self._options = common.options.trimmers

    async def run(self) -> None:
        """See Process."""
        async with admin_of(self.access) as source, admin_of(self._target) as target:
            while await self.pause(self.rng.uniform(0.5, 1.5) * self._options.every_s):
                partition = self.rng.choice(self.common.partitions(self._options.topics))
                share = 1.0 if self.rng.random() < UP_TO_END_SHARE else self.rng.uniform(0.5, 1.0)
                await self._trim(source, target, partition, share)

    async def trim_before_copy(self) -> None:
        """Delete half of a partition, so that its first copy does not begin at 0."""
        async with admin_of(self.access) as source:
            await self._trim(source, source, self.common.partitions(self._options.topics)[0], 0.5)

    async def _trim(self, source: Admin, measured: Admin, partition: TopicPartition, share: float) -> None:
        topic, index = partition
        try:
            (end,) = await measured.list_offsets(topic, partitions=[index], isolation="read_uncommitted")
        except PenstockError:
            return
        before = round(share * end.offset)
        pending = self.invoke("trim", topic=topic, partition=index, before=before)
        try:
            (result,) = await source.trim_topic(topic, {index: before})
        except PenstockError as error:
            self.unknown(pending, error.reason.name, error.message)
            return
        if result.error is None:
            self.ok(pending, log_start=result.log_start_offset)
        else:
            self.unknown(pending, result.error.reason.name, result.error.message)


class Prober(Process):
    """A producer that has moved too early: it keeps trying to write to the target."""

    def __init__(self, common: Common, access: Access) -> None:
        super().__init__(common, TARGET, "probe", 1, access)

    async def run(self) -> None:
        """See Process."""
        while await self.pause(PROBE_PAUSE_S):
            topic, partition = self.rng.choice(self.common.partitions((ORDERS,)))
            value = self.recorder.next_value()
            op = self.recorder.invoke(self.name, "probe", topic=topic, partition=partition, value=value)
            try:
                offset = await self._send(topic, partition, value)
            except PenstockError as error:
                self.recorder.complete(op, self.name, "info", "probe", error=error.reason.name, message=error.message)
            else:
                self.recorder.complete(op, self.name, "ok", "probe", offset=offset)

    async def _send(self, topic: str, partition: int, value: int) -> int:
        producer = Producer(
            self.access.bootstrap,
            idempotence=self.rng.random() < 0.5,
            delivery_timeout_ms=PROBE_TIMEOUT_MS,
            request_timeout_ms=PROBE_TIMEOUT_MS // 2,
            address_map=self.access.address_map,
        )
        try:
            await producer.open()
            delivery = await producer.send(topic, payload(value), partition=partition)
            return (await delivery).offset
        finally:
            await producer.abandon()


def admin_of(access: Access) -> Admin:
    """Return an Admin that connects through the proxies of its host, and not through those of the mirror."""
    return Admin(access.bootstrap, timeout_ms=TIMEOUT_MS, address_map=access.address_map)
