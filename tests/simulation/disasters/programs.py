"""The user's programs. Each value is unique: what it says, then ">" and a name of its own."""

import asyncio
import contextlib
from collections import Counter
from typing import NamedTuple

from penstock.client import Acl, Admin, Consumer, Producer, TopicPartition, TransactionAbortedError
from tests.simulation.backups.contents import read_to_end
from tests.simulation.mirror.sites.programs import Program

ORDERS, PARCELS, TOTALS, INVOICES, COPIES = "purchases", "parcels", "totals", "invoices", "receipts"
LABELS, PROFILES, TYPED = "labels", "profiles", "typed"
COMPACTED = TOTALS, PROFILES
TRANSFER = b"transfer"


class Stage(NamedTuple):
    """A group or a queue that makes one output of each input. The output says the value of its input."""

    name: str
    source: str
    target: str
    is_exactly_once: bool = False


STAGES = {
    "totals": Stage("counting", ORDERS, PARCELS, is_exactly_once=True),
    "invoices": Stage("billing", PARCELS, INVOICES, is_exactly_once=True),
    "copies": Stage("copying", ORDERS, COPIES),
    "queue": Stage("labelling", ORDERS, LABELS),
}


def said_by(value):
    return value.rpartition(b">")[0]


def total_key(partition, customer):
    return b"%d/%s" % (partition, customer[:2])


class Application(Program):
    """A program that begins anew, with new clients, after each error."""

    topics = ()
    """Those that it needs."""
    stage = None

    async def work(self):
        while not self.stopping.is_set():
            with self.explained():
                async with self.client(Producer, delivery_timeout_ms=2_500, **self.producer_options()) as producer:
                    await self.run(producer)
            await self.pause(0.1)

    def producer_options(self):
        return {}

    async def run(self, producer):
        raise NotImplementedError

    def value(self, says):
        self._names += 1
        return b"%s>%s-%d" % (says, self.name.encode(), self._names)

    async def write(self, producer, topic, records):
        """Write pairs of a key and a value, and wait for their acknowledgements."""
        sent = [await producer.send(topic, value, key=key) for key, value in records]
        for result in await asyncio.gather(*sent, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
        self.world.audit.acknowledge(value for _, value in records if value is not None)

    def member(self):
        options = {"auto_commit": False, "start": "earliest", "isolation": "read_committed", "rack": self.site.rack}
        return self.client(
            Consumer, group=self.stage.name, topics=self.stage.source, session_timeout_ms=1_500, **options
        )


# ---- without transactions


class OrderWriter(Application):
    topics = (ORDERS,)

    async def run(self, producer):
        while await self.pause(0.06):
            await self.write(producer, ORDERS, [(b"c%d" % self.rng.randrange(6), self.value(b"order"))])


class ProfileWriter(Application):
    """Updates the few keys of a compacted topic. It sometimes deletes the first two."""

    topics = (PROFILES,)

    async def run(self, producer):
        while await self.pause(0.07):
            await self.write(producer, PROFILES, [self._update(number) for number in self.rng.sample(range(8), 2)])

    def _update(self, number):
        return b"p%d" % number, None if number < 2 and self.rng.random() < 0.4 else self.value(b"profile")


class SchemaWriter(Application):
    """Registers schemas, and writes a record that says the id and the subject of each."""

    topics = (TYPED,)

    async def run(self, producer):
        async with self.client(Admin, timeout_ms=2_000) as admin:
            while await self.pause(0.25):
                name = f"s{self.rng.getrandbits(48):x}"
                version = await admin.register_schema(name, {"type": "record", "name": name, "fields": []})
                await self.write(producer, TYPED, [(None, self.value(f"{version.id} {name}".encode()))])


class UserMaker(Application):
    async def run(self, _):
        async with self.client(Admin, timeout_ms=2_000) as admin:
            while await self.pause(0.7):
                name = f"u{self.rng.getrandbits(48):x}"
                await admin.alter_user(name)
                await admin.add_acls([Acl(f"User:{name}", "read", "topic", ORDERS)])
                self.world.audit.users[name] = self.now


class PlainCopier(Application):
    """Commits its offsets when its outputs are acknowledged."""

    topics, stage = (COPIES,), STAGES["copies"]

    async def run(self, producer):
        async with self.member() as consumer:
            while not self.stopping.is_set():
                if records := await consumer.poll(self.rng.choice((2, 100)), timeout=0.2):
                    await self.write(producer, COPIES, [(one.key, self.value(one.value)) for one in records])
                    await consumer.commit()


class Labeller(Application):
    """A worker of the queue. It puts some jobs back, so that later ones finish first."""

    topics, stage = (LABELS,), STAGES["queue"]

    async def run(self, producer):
        async with self.client(Consumer, queue=self.stage.name, topics=[ORDERS], lease_ms=1_000) as consumer:
            while await self.pause(0.05):
                jobs = await consumer.poll(20, timeout=0.2)
                later = [job for job in jobs if job.deliveries == 1 and self.rng.random() < 0.15]
                for job in later:
                    consumer.again(job, delay_ms=self.rng.randrange(600))
                jobs = [job for job in jobs if job not in later]
                await self.write(producer, LABELS, [(job.key, self.value(job.value)) for job in jobs])
                for job in jobs:
                    consumer.done(job)


# ---- with transactions


class GivenUpError(Exception):
    """The program aborts its transaction."""


class Transactional(Application):
    def producer_options(self):
        """The id is the same in both clusters."""
        return {"transactional_id": self.site.host.partition("-")[0], "transaction_timeout_ms": 5_000}

    @contextlib.asynccontextmanager
    async def transaction(self, producer, *consumers):
        """Yield a function that sends a record. The audit learns which records belong together."""
        values, audit = [], self.world.audit
        audit.transactions.append(values)

        async def send(topic, key, says, partition=None):
            values.append(self.value(says))
            await transaction.send(topic, values[-1], key=key, partition=partition)

        async with producer.transaction(*consumers) as transaction:
            yield send
            if values and self.rng.random() < 0.1:
                await transaction.flush()
                raise GivenUpError
        audit.acknowledge(values)


class Transferrer(Transactional):
    """Writes to any of the other programs' topics, in transactions without offsets."""

    open_s = 0.02

    async def run(self, producer):
        topics = [name for name in self.world.topics if name != TYPED]
        while await self.pause(0.1):
            with contextlib.suppress(GivenUpError, TransactionAbortedError):
                async with self.transaction(producer) as send:
                    for _ in range(2):
                        for topic in self.rng.choices(topics, k=2):
                            await send(topic, b"t%d" % self.rng.randrange(6), TRANSFER)
                        await self.pause(self.open_s / 2)


class SlowTransferrer(Transferrer):
    """Its transactions stay open during whole backups, and hold back the last stable offsets."""

    open_s = 0.8


class Biller(Transactional):
    """An exactly-once program without state."""

    topics, stage = (PARCELS, INVOICES), STAGES["invoices"]

    async def run(self, producer):
        async with self.member() as consumer:
            while not self.stopping.is_set():
                with contextlib.suppress(GivenUpError, TransactionAbortedError):
                    async with self.transaction(producer, consumer) as send:
                        await self.handle(await consumer.poll(self.rng.choice((2, 100)), timeout=0.2), send)
                        await self.pause(0.03)
                    self.on_committed()

    async def handle(self, records, send):
        for record in records:
            await send(self.stage.target, b"k%d" % self.rng.randrange(6), record.value)

    def on_committed(self):
        """Keep what the transaction has changed."""


class Totaller(Biller):
    """An exactly-once program that also counts each customer's orders, in a compacted topic."""

    topics, stage = (PARCELS, TOTALS), STAGES["totals"]

    async def run(self, producer):
        self._known = {}
        """By partition: the next offset, and the totals before it."""
        await super().run(producer)

    async def handle(self, records, send):
        self._changed = {}
        for partition in sorted({record.partition for record in records}):
            own = [record for record in records if record.partition == partition]
            offset, totals = self._known.get(partition, (None, None))
            if offset != own[0].offset:
                totals = await self._load(partition)
            added = Counter(total_key(partition, record.key) for record in own)
            self._changed[partition] = own[-1].offset + 1, totals + added
        await super().handle(records, send)
        for partition, key in dict.fromkeys((one.partition, total_key(one.partition, one.key)) for one in records):
            await send(TOTALS, key, b"%d" % self._changed[partition][1][key], partition % self.world.topics[TOTALS])

    def on_committed(self):
        self._known |= self._changed

    async def _load(self, partition):
        async with self.client(Consumer, isolation="read_committed") as reader:
            records, *_ = await read_to_end(reader, [TopicPartition(TOTALS, partition % self.world.topics[TOTALS])])
        return totals_in(records)


def totals_in(records):
    return Counter({one.key: int(said_by(one.value)) for one in records if said_by(one.value) != TRANSFER})


PROGRAMS = {
    "totals": (Totaller, Totaller),
    "invoices": (Biller,),
    "copies": (PlainCopier,),
    "queue": (Labeller,),
    "transfers": (Transferrer,),
    "long transactions": (SlowTransferrer,),
    "profiles": (ProfileWriter,),
    "schemas": (SchemaWriter,),
    "users": (UserMaker,),
}


def programs_of(features):
    return [OrderWriter, *(one for name, some in PROGRAMS.items() if name in features for one in some)]
