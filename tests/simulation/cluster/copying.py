"""Programs that copy a topic in transactions, and who counts the copies in the end: each record has exactly one."""

from collections import Counter
from collections.abc import Mapping

from penstock.client import (
    Admin,
    Consumer,
    PenstockError,
    Producer,
    TopicExistsError,
    TopicPartition,
    TransactionAbortedError,
)
from penstock.client.consumer.options import ConsumerOptions
from penstock.client.producer.options import ProducerOptions
from penstock.protocol.reasons import Reason
from tests.simulation.cluster.history import Content, Spot
from tests.simulation.cluster.process import ALLOWED, ClientProcess, Site
from tests.violation import Violation

SOURCE = "orders"
COPIES = "copies"
PARTITIONS = 2
GROUP = "copiers"
PROBE = b"probe-"
TRANSACTIONAL_ID = "copier-{}"
GIVES_UP = 0.1
"""How many transactions the program aborts itself."""


class CopyingClient(ClientProcess):
    """Reads the source as a member of a group, and writes each record to the copies in the transaction of its offset.

    Asked to finish, it goes on until the whole source is committed.
    """

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.committed = 0
        self.aborted = 0

    async def work(self) -> None:
        await self._create()
        while not await self._copy():
            await self.pause(0.1)

    async def _create(self) -> None:
        admin = Admin(self.site.bootstrap, timeout_ms=4_000)
        admin._dependencies = self.dependencies()
        await admin.open()
        while True:
            try:
                await admin.create_topic(COPIES, PARTITIONS, 3)
            except TopicExistsError:
                break
            except PenstockError as error:
                if error.reason is not Reason.INVALID_REPLICATION_FACTOR:  # so many nodes are not there yet
                    self.tolerate(error, ALLOWED, "creating the copies")
                await self.pause(0.2)
        await admin.close()

    async def _copy(self) -> bool:
        """Copy with a new producer and a new consumer until something is unknown, or until all is done: then True."""
        rng = self.rng
        produces: ProducerOptions = {
            "transactional_id": TRANSACTIONAL_ID.format(self.site.host),
            "transaction_timeout_ms": rng.choice((1_000, 60_000)),
            "delivery_timeout_ms": rng.choice((1_500, 4_000)),
            "linger_ms": rng.choice((0, 5)),
        }
        consumes: ConsumerOptions = {
            "group": GROUP,
            "topics": SOURCE,
            "auto_commit": False,
            "start": "earliest",
            "session_timeout_ms": 1_500,
            "isolation": "read_committed",
            "rack": self.site.rack,
        }
        producer, consumer = Producer(self.site.bootstrap, **produces), Consumer(self.site.bootstrap, **consumes)
        producer._dependencies, consumer._dependencies = self.dependencies(), self.dependencies()
        try:
            await producer.open()
            await consumer.open()
            while not (self.stopping.is_set() and await self._has_all(consumer)):
                await self._copy_some(producer, consumer)
        except PenstockError as error:
            self.tolerate(error, ALLOWED, "copying")
            self.trace("copying", str(error))
            return False
        finally:
            await consumer.close()
            await producer.close()
        return True

    async def _copy_some(self, producer: Producer, consumer: Consumer) -> None:
        try:
            async with producer.transaction(consumer) as tx:
                records = await consumer.poll(self.rng.choice((1, 10, 100)), timeout=0.2)
                for record in records:
                    value = b"%d@%d" % (record.partition, record.offset)
                    await tx.send(COPIES, value, partition=self.rng.randrange(PARTITIONS))
                if self.rng.random() < GIVES_UP:
                    await tx.abort()
                    return
        except TransactionAbortedError as error:
            self.aborted += 1
            self.trace("aborted", str(error))
        else:
            self.committed += bool(records)
            self.trace("committed", [(record.partition, record.offset) for record in records])

    async def _has_all(self, consumer: Consumer) -> bool:
        """Whether the group has committed all that is in the source."""
        count = len((await consumer._runtime.session.metadata.newest_topic(SOURCE, 4_000)).partitions)
        everything = [TopicPartition(SOURCE, partition) for partition in range(count)]
        ends, committed = await consumer.end_offsets(everything), await consumer.committed(everything)
        return all(end == (found.offset if (found := committed[place]) else 0) for place, end in ends.items())


class CountingClient(ClientProcess):
    """Reads the committed copies up to the high watermark, which it reaches only if no transaction is left open."""

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.copies: Counter[bytes] | None = None

    async def work(self) -> None:
        while self.copies is None:
            try:
                self.copies = await self._read()
            except PenstockError as error:
                if error.reason is Reason.INTERNAL or not isinstance(error, ALLOWED):
                    raise
                await self.pause(0.1)

    async def _read(self) -> Counter[bytes]:
        found: Counter[bytes] = Counter()
        consumer = Consumer(self.site.bootstrap, isolation="read_committed", rack=self.site.rack)
        consumer._dependencies = self.dependencies()
        await consumer.open()
        try:
            await consumer.assign_topics([COPIES], "earliest")
            ends = await consumer.end_offsets(consumer.assignment(), "read_uncommitted")
            while any(consumer.position(partition) < end for partition, end in ends.items()):
                found.update(record.value or b"" for record in await consumer.poll(10_000, timeout=5.0))
        finally:
            await consumer.close()
        return found


def check(copies: Counter[bytes], content: Content, ends: Mapping[Spot, int]) -> None:
    """Compare the copies with the source. Probes write to every topic, after the faults.

    What was written from `ends` on came when the copiers were told to end: it has one copy or none.
    """
    source = content.names[SOURCE]
    copies = Counter({value: count for value, count in copies.items() if not value.startswith(PROBE)})
    wanted = Counter(
        b"%d@%d" % (spot.partition, row.offset)
        for spot, rows in content.rows.items()
        if spot.topic_id == source
        for row in rows
        if row.offset < ends[spot] or b"%d@%d" % (spot.partition, row.offset) in copies
    )
    if copies != wanted:
        text = f"without a copy: {sorted(wanted - copies)[:5]}, copied too often: {sorted(copies - wanted)[:5]}"
        raise Violation(f"ExactlyOnce: {text}")
