"""Penstock as a system under test: three nodes with default settings, and only its public APIs.

As on a cluster of `penstock dev up`, metrics and Kafka's port are on, and clients first call at that port.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import uvloop

from benchmarks.common.checkout import Checkout
from benchmarks.common.queue_calls import Queue, new_queue
from benchmarks.lanes import Lanes
from benchmarks.pace import Pace, Stopwatch, payload
from benchmarks.registry import BASELINE, PRODUCT, SECURE
from benchmarks.result import Load
from benchmarks.system import Driver, System, UnavailableError
from benchmarks.systems import penstock_queues, penstock_senders
from benchmarks.workloads import Workload
from penstock.cli.bench.histogram import LatencyHistogram
from penstock.client import (
    Acl,
    Admin,
    BatchDelivery,
    BufferFullError,
    Consumer,
    Delivery,
    PenstockError,
    Producer,
    Transaction,
)
from penstock.client.certificates.names import user_environment
from penstock.client.local import security
from penstock.client.local.cluster import PENSTOCKD, DevCluster, DevClusterError
from penstock.client.local.plan import ClusterPlan, make_plan
from penstock.client.local.ports import free_ports
lazy from penstock.client.certificates.folder import CertificateFolder, CertificateLifetimes

NODES = 3
USER = "benchmark"
READY_TIMEOUT_S = 60.0
POLL_S = 0.05
RECORD_OVERHEAD = 26
"""Approximate size of a record in a batch without its value. It decides only how often the event loop gets a turn."""
POLL_RECORDS = 5_000
TAKE_WAIT_S = 1.0
BUFFER_BYTES = 64 * 1024 * 1024
"""The producer's default."""


def system(name: str) -> System:
    """See registry.MODULES."""
    if name == BASELINE:
        return BaselineSystem(None)
    return SecureSystem() if name == SECURE else PenstockSystem(name)


def driver(_: str) -> Driver:
    """See registry.MODULES."""
    return PenstockDriver()


class PenstockSystem(System):
    """Three nodes."""

    def __init__(self, name: str = PRODUCT) -> None:
        self.name = name
        self.bootstrap = ""
        self._program: Sequence[str] = PENSTOCKD
        self._cluster: DevCluster | None = None
        self._topics: list[Workload] = []

    def prepare(self) -> None:
        """Do nothing: Penstock's own packages are enough."""

    def start(self, folder: Path) -> None:
        """Start a new cluster."""
        cluster = self._cluster = DevCluster.create(folder / "penstock", self.plan(), self._program)
        self.bootstrap = cluster.bootstrap
        try:
            cluster.start()
            cluster.wait_serving()
        except DevClusterError as error:
            raise UnavailableError(str(error)) from error

    def plan(self) -> ClusterPlan:
        """Return the plan of a new cluster."""
        plan = make_plan(free_ports(2 * NODES)).with_metrics(free_ports(NODES))
        nodes = [replace(node, kafka_port=port) for node, port in zip(plan.nodes, free_ports(NODES), strict=True)]
        return replace(plan, nodes=tuple(nodes))

    def grpc_addresses(self) -> str:
        """Return the addresses of the ports that are for gRPC alone."""
        return ",".join(node.client for node in self._started().plan.nodes)

    def warm_up(self) -> None:
        """Do nothing: there is no JVM."""

    def create(self, workload: Workload) -> None:
        """Create the topic and wait for leaders and replicas."""
        self._topics.append(workload)
        asyncio.run(_create(self._admin(), workload))
        asyncio.run(_ready(self._admin(), workload))

    def restart(self) -> None:
        """Restart the nodes on their data."""
        cluster = self._started()
        cluster.stop()
        cluster.start()
        cluster.wait_serving()
        for workload in self._topics:
            asyncio.run(_ready(self._admin(), workload))

    def pids(self) -> dict[str, int]:
        """See System."""
        cluster = self._started()
        processes = {node_id: cluster.process(node_id) for node_id in cluster.node_ids}
        return {f"node-{node_id}": process.pid for node_id, process in processes.items() if process is not None}

    def stop(self) -> None:
        """Stop the nodes and remove their files."""
        if self._cluster is not None:
            self._cluster.delete()
            self._cluster = None

    def _started(self) -> DevCluster:
        if self._cluster is None:
            raise RuntimeError("not started")
        return self._cluster

    def _admin(self) -> Admin:
        return Admin(self.bootstrap)


class BaselineSystem(PenstockSystem):
    """Three nodes of another checkout."""

    def __init__(self, checkout: Checkout | None) -> None:
        super().__init__(BASELINE)
        self._checkout = checkout
        if checkout is not None:
            self._program = checkout.penstockd

    def prepare(self) -> None:
        """Raise UnavailableError if there is no checkout."""
        if self._checkout is None:
            raise UnavailableError("it needs another checkout: `python -m benchmarks run --baseline FOLDER`")


class SecureSystem(PenstockSystem):
    """Three nodes with TLS everywhere. The client has a certificate, and is no administrator, so ACLs are checked."""

    def __init__(self) -> None:
        super().__init__(SECURE)

    def plan(self) -> ClusterPlan:
        """See PenstockSystem."""
        return replace(super().plan(), secure=True)

    def start(self, folder: Path) -> None:
        """Start a new cluster, and make the client's certificate and ACL."""
        super().start(folder)
        lifetimes = CertificateLifetimes(security.LIFETIME, security.AUTHORITY_LIFETIME)
        CertificateFolder(self._certificates(), datetime.now(UTC).replace(microsecond=0), lifetimes).add([], [USER])
        asyncio.run(_allow_writing(self._admin()))

    def client_environment(self) -> Mapping[str, str]:
        """See System."""
        return user_environment(self._certificates(), USER)

    def _certificates(self) -> Path:
        return (self._started().home / security.FOLDER).absolute()

    def _admin(self) -> Admin:
        return Admin(self.bootstrap, credentials=security.credentials(self._started().home))


async def _allow_writing(admin: Admin) -> None:
    async with admin:
        await admin.add_acls([Acl(f"User:{USER}", "write", "topic", "*")])


async def _create(admin: Admin, workload: Workload) -> None:
    async with admin:
        await admin.create_topic(workload.name, workload.partitions, workload.replication)


async def _ready(admin: Admin, workload: Workload) -> None:
    """Wait until each partition has its preferred leader and all replicas in sync."""
    deadline = time.monotonic() + READY_TIMEOUT_S
    async with admin:
        while True:
            topic = await admin.describe_topic(workload.name)
            whole = [p for p in topic.partitions if p.leader == p.replicas[0] and len(p.isr) == len(p.replicas)]
            if len(whole) == workload.partitions:
                return
            if time.monotonic() > deadline:
                raise TimeoutError(f"{len(whole)} of {workload.partitions} partitions of {workload.name} are ready")
            await asyncio.sleep(POLL_S)


class PenstockDriver:
    """The client."""

    def drive(self, bootstrap: str, workload: Workload) -> Load:
        """See Driver."""
        if workload.kind == "senders":
            return penstock_senders.drive(bootstrap, workload)
        if workload.kind == "queue":
            return penstock_queues.drive(bootstrap, workload)
        kinds = {
            "producers": _producers,
            "throughput": _throughput,
            "open_loop": _open_loop,
            "series": _series,
            "parallel": _parallel,
            "consume": _consume,
            "tail": _tail,
            "queue_tail": _queue_tail,
            "rounds": _rounds,
            "transactions": _rounds,
        }
        load: Load = uvloop.run(kinds[workload.kind](bootstrap, workload))
        return load

    def fill(self, bootstrap: str, workload: Workload) -> None:
        """See Driver."""
        uvloop.run(_fill(bootstrap, workload))


class Sender:
    """Sends records as fast as the producer accepts them, and counts acknowledgements, by record or by batch."""

    def __init__(self, bootstrap: str, workload: Workload) -> None:
        self._workload = workload
        self._value = payload(workload)
        self._turn = max(1, workload.batch_bytes // (workload.record_bytes + RECORD_OVERHEAD))
        self._acknowledged = 0
        self._error: PenstockError | None = None
        batches = workload.form == "batches"
        self._on_delivery = None if batches else self._delivered
        self.producer = Producer(
            bootstrap,
            acks=workload.acks,
            linger_ms=workload.linger_ms,
            batch_bytes=workload.batch_bytes,
            buffer_bytes=workload.buffer_bytes or BUFFER_BYTES,
            on_batch=self._batch_delivered if batches else None,
        )

    def _delivered(self, _: Delivery | None, error: PenstockError | None) -> None:
        self._acknowledged += 1
        if error is not None:
            self._error = error

    def _batch_delivered(self, batch: BatchDelivery) -> None:
        self._acknowledged += batch.record_count
        if batch.error is not None:
            self._error = batch.error

    async def send(self, count: int) -> None:
        """Send records and wait until all are acknowledged. Raises the error of a record that failed."""
        self._acknowledged = 0
        await (self._send_each(count) if self._on_delivery is not None else self._send_many(count))
        await self.producer.flush()
        if self._error is not None:
            raise self._error
        _check(self._acknowledged, count)

    async def _send_each(self, count: int) -> None:
        producer, topic, value, on_delivery = self.producer, self._workload.name, self._value, self._on_delivery
        send, turn = producer.send_nowait, self._turn
        for number in range(count):
            try:
                send(topic, value, on_delivery=on_delivery)
            except BufferFullError:
                await producer.wait_for_room()
                send(topic, value, on_delivery=on_delivery)
            if number % turn == 0:
                await asyncio.sleep(0)  # lets full batches be sent

    async def _send_many(self, count: int) -> None:
        producer, topic, values = self.producer, self._workload.name, [self._value] * self._turn
        sent = 0
        while sent < count:
            wanted = values if count - sent >= self._turn else values[: count - sent]
            taken = producer.send_many_nowait(topic, wanted)
            sent += taken
            if taken < len(wanted):
                await producer.wait_for_room()
            else:
                await asyncio.sleep(0)  # lets full batches be sent


async def _throughput(bootstrap: str, workload: Workload) -> Load:
    sender = Sender(bootstrap, workload)
    async with sender.producer:
        await sender.send(workload.warm_records)
        watch = Stopwatch()
        await sender.send(workload.records)
        watch.stop()
    return watch.load(workload, workload.records)


async def _producers(bootstrap: str, workload: Workload) -> Load:
    senders = [Sender(bootstrap, workload) for _ in range(workload.clients)]

    async def send(records: int) -> int:
        share = records // len(senders)
        async with asyncio.TaskGroup() as group:
            for sender in senders:
                group.create_task(sender.send(share))
        return share * len(senders)

    async with contextlib.AsyncExitStack() as stack:
        for sender in senders:
            await stack.enter_async_context(sender.producer)
        await send(workload.warm_records)
        watch = Stopwatch()
        sent = await send(workload.records)
        watch.stop()
    return watch.load(workload, sent)


async def _fill(bootstrap: str, workload: Workload) -> None:
    sender = Sender(bootstrap, workload)
    async with sender.producer:
        await sender.send(workload.records)


async def _open_loop(bootstrap: str, workload: Workload) -> Load:
    pace = Pace(workload)

    def on_delivery(number: int, delivery: Delivery | None, error: PenstockError | None) -> None:
        if delivery is None:
            pace.fail(error or RuntimeError("no delivery"))
        else:
            pace.settle(number)

    async with _paced_producer(bootstrap, workload) as producer:
        await _paced(producer, pace, on_delivery)
        await pace.finished()
    return pace.load()


def _paced_producer(bootstrap: str, workload: Workload) -> Producer:
    return Producer(bootstrap, acks=workload.acks, linger_ms=workload.linger_ms, batch_bytes=workload.batch_bytes)


async def _paced(
    producer: Producer, pace: Pace, on_delivery: Callable[[int, Delivery | None, PenstockError | None], None]
) -> None:
    """Send each record when it is due. `on_delivery` gets its number first."""
    topic, value = pace.workload.name, payload(pace.workload)
    async for numbers in pace.turns():
        for number in numbers:
            partition = pace.partition_of(number)
            while True:
                try:
                    producer.send_nowait(topic, value, partition=partition, on_delivery=partial(on_delivery, number))
                    break
                except BufferFullError:
                    await producer.wait_for_room()


async def _series(bootstrap: str, workload: Workload) -> Load:
    value, histogram = payload(workload), LatencyHistogram()
    async with _paced_producer(bootstrap, workload) as producer:
        watch = Stopwatch()
        for number in range(workload.warm_records + workload.records):
            if number == workload.warm_records:
                watch.start()
            began = time.perf_counter()
            await (await producer.send(workload.name, value))
            if number >= workload.warm_records:
                histogram.record(int((time.perf_counter() - began) * 1e6))
        watch.stop()
    return watch.load(workload, workload.records, histogram)


async def _parallel(bootstrap: str, workload: Workload) -> Load:
    topic, value = workload.name, payload(workload)

    def send(partition: int) -> None:
        producer.send_nowait(topic, value, partition=partition, on_delivery=on_delivery)

    def on_delivery(delivery: Delivery | None, error: PenstockError | None) -> None:
        if delivery is None:
            lanes.fail(error or RuntimeError("no delivery"))
        else:
            lanes.settle(delivery.partition)

    lanes = Lanes(workload, send)
    async with _paced_producer(bootstrap, workload) as producer:
        lanes.begin()
        await lanes.finished()
    return lanes.load()


async def _rounds(bootstrap: str, workload: Workload) -> Load:
    """Send round after round, each in a transaction or not."""
    value, histogram, watch = payload(workload), LatencyHistogram(), Stopwatch()
    name = workload.name if workload.kind == "transactions" else None
    async with Producer(bootstrap, linger_ms=workload.linger_ms, transactional_id=name) as producer:
        for number in range(0, workload.warm_records + workload.records, workload.per_round):
            if number == workload.warm_records:
                watch.start()
            began = time.perf_counter()
            if name is None:
                _send_round(producer, workload, value)
                await producer.flush()
            else:
                async with producer.transaction() as transaction:
                    _send_round(transaction, workload, value)
            if number >= workload.warm_records:
                histogram.record(int((time.perf_counter() - began) * 1e6))
        watch.stop()
    return watch.load(workload, workload.records, histogram)


def _send_round(producer: Producer | Transaction, workload: Workload, value: bytes) -> None:
    topic, partitions = workload.name, workload.partitions
    for number in range(workload.per_round):
        producer.send_nowait(topic, value, partition=number % partitions)


async def _consume(bootstrap: str, workload: Workload) -> Load:
    if not workload.cold:
        await _fill(bootstrap, workload)
        await _read_all(bootstrap, workload)  # warm up with the whole topic
    watch = Stopwatch()
    read = await _read_all(bootstrap, workload)
    watch.stop()
    _check(read, workload.records)
    return watch.load(workload, read)


async def _read_all(bootstrap: str, workload: Workload) -> int:
    read = 0
    async with Consumer(bootstrap) as consumer:
        await consumer.assign_topics(workload.name, "earliest")
        while read < workload.records:
            if workload.form == "batches":
                for batch in await consumer.poll_batches():
                    read += len(batch.records)
            else:
                for record in await consumer.poll(POLL_RECORDS):
                    if record.value:
                        read += 1
    return read


async def _tail(bootstrap: str, workload: Workload) -> Load:
    pace = Pace(workload)

    def on_delivery(_number: int, _delivery: Delivery | None, error: PenstockError | None) -> None:
        if error is not None:
            pace.fail(error)

    async def follow(consumer: Consumer) -> None:
        while not pace.is_finished:
            for record in await consumer.poll():
                pace.settle(record.offset * workload.partitions + record.partition)

    async with Consumer(bootstrap) as consumer, _paced_producer(bootstrap, workload) as producer:
        await consumer.assign_topics(workload.name, "earliest")
        async with asyncio.TaskGroup() as group:
            group.create_task(follow(consumer))
            await _paced(producer, pace, on_delivery)
            await pace.finished()
    return pace.load()


async def _queue_tail(bootstrap: str, workload: Workload) -> Load:
    """As `_tail`. While one worker settles its job, the others wait."""
    pace, taken = Pace(workload), set[int]()

    def on_delivery(_number: int, _delivery: Delivery | None, error: PenstockError | None) -> None:
        if error is not None:
            pace.fail(error)

    async def work(queue: Queue) -> None:
        while not pace.is_finished:
            jobs = await queue.take(workload.per_take, TAKE_WAIT_S)
            for job in jobs:
                number = job.offset * workload.partitions + job.partition
                pace.settle(number)
                taken.add(number)
            if jobs:
                await queue.settle(jobs)

    async with new_queue(bootstrap, workload.name) as queue, _paced_producer(bootstrap, workload) as producer:
        await queue.take(1, 0.0)  # waits until the coordinator is ready, so that no backlog forms
        async with asyncio.TaskGroup() as group:
            for _ in range(workload.clients):
                group.create_task(work(queue))
            await _paced(producer, pace, on_delivery)
            await pace.finished()
        _check(len(taken), pace.total)
        _check((await queue.counts()).done, pace.total)
    return pace.load()


def _check(done: int, wanted: int) -> None:
    if done != wanted:
        raise RuntimeError(f"{done} records of {wanted}")
