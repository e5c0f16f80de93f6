"""The programs of a world of keys. They note their calls in the ledger, and judge only the kinds of errors."""

import asyncio
import contextlib
from dataclasses import replace
from math import inf

from penstock.chaos.keys.linearizability import ABSENT, Elsewhere, Get, History, Write
from penstock.client import (
    Admin,
    ClientClosedError,
    InvalidRequestError,
    KeyedTopic,
    NewRecord,
    PenstockError,
    Producer,
    TopicExistsError,
    TransactionAbortedError,
)
from penstock.protocol.calls import answer_of
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Outcome, Reason
from penstock.v1 import key_service_pb2 as pb
from penstock.v1.key_service_pb2_grpc import KeyServiceStub
from tests.simulation.cluster.process import ALLOWED, ClientProcess
from tests.simulation.keys.ledger import TOPIC, content_of, seen

HOT = b"hot"
KEY_LIFE_S = 0.8
"""Beside the hot key, a new one comes into use so often. So there are races for absent keys, and keys that rest."""
TOMBSTONES = 0.2
TIMEOUTS_S = (0.3, 1.0, 1.0, 3.0)
TURNS_AT_ONCE = 12
TRIES = 3
"""How often a program makes an append whose outcome is unknown, with one request id."""


class Program(ClientProcess):
    """A client of the topic."""

    def __init__(self, world, host):
        super().__init__(world.workload._site(host))
        self.world, self.ledger = world, world.ledger

    def draw_key(self):
        age = int(self.world.age_s / KEY_LIFE_S)
        key = HOT if self.rng.random() < 0.3 else b"key-%d" % max(0, age - self.rng.choice((0, 0, 0, 1, 1, 3)))
        self.ledger.keys[key] = None
        return key

    def draw_partition(self, key, stray_share):
        """Mostly None. The hot key never strays."""
        from_s, partitions = self.world.usage.strays_from_s, self.world.options.partitions
        if from_s is not None and self.world.age_s >= from_s and key != HOT and self.rng.random() < stray_share:
            return self.rng.randrange(partitions)
        return None

    def draw_content(self, name):
        return content_of(name, is_tombstone=self.rng.random() < TOMBSTONES)

    async def opened(self, client):
        client._dependencies = self.dependencies()
        await client.open()
        return client


class Racer(Program):
    """Reads keys with `KeyedTopic`, and appends after what it has learnt of them."""

    def __init__(self, world, host):
        super().__init__(world, host)
        self._offsets = {}
        """By key and named partition."""
        self._ends = {}
        """By partition, an offset that its log has reached, as far as this program has read."""
        self.timeout_s = 1.0

    async def work(self):
        """It does not wait for one call before the next, so that calls keep coming to a node that hangs."""
        turns = []
        async with self.connected(), asyncio.TaskGroup() as group:
            while await self.pause(0.08):
                turns = [turn for turn in turns if not turn.done()]
                if len(turns) < TURNS_AT_ONCE:
                    turns.append(group.create_task(self._turn()))

    async def _turn(self):
        rng = self.rng
        key, self.timeout_s = self.draw_key(), rng.choice(TIMEOUTS_S)
        partition, choice = self.draw_partition(key, 0.15), rng.random()
        if choice < 0.2:
            await self.history_of(key, partition, rng.choice((0, max(0, self._offsets.get((key, partition), 0) - 3))))
        elif choice < 0.3:
            await self.get([key, self.draw_key(), self.draw_key()], partition)
        elif choice < 0.45 or (await self.get([key], partition) and choice < 0.8):
            racing = [self.append(key, partition) for _ in range(rng.choice((1, 1, 2)))]
            if any(await asyncio.gather(*racing)) and rng.random() < 0.3:
                await self.append(key, partition)  # after its own record, which may be a tombstone

    # ---- calls, with what they leave in the ledger. Each returns whether it has succeeded.

    async def get(self, keys, partition):
        began = self.now
        try:
            records = await self._get(keys, partition)
        except PenstockError as error:
            self._refused(error, keys[0] if len(keys) == 1 else None, began, partition)
            return False
        for key, found in zip(keys, records, strict=True):
            self.ledger.note(key, Get(self.name, began, self.now, found, partition=partition))
            self._offsets[key, partition] = ABSENT if found is None else found.offset
            if found is not None:
                self._ends[found.partition] = max(self._ends.get(found.partition, 0), found.offset + 1)
        return True

    async def history_of(self, key, partition, start):
        began, ends = self.now, dict(self._ends)
        try:
            found = tuple([record async for record in self._history(key, partition, start)])
        except PenstockError as error:
            if error.reason is not Reason.OFFSET_ABOVE_END:
                self._refused(error, key, began, partition)
            # The start may be from a partition that has lost the key since.
            elif not ends.get(int(error.metadata["partition"]), 0) <= int(error.metadata["high_watermark"]) < start:
                self.fault(f"{key}: a history from {start}, after reads up to {ends}: {error}", error)
            return False
        self.ledger.note(key, History(self.name, began, self.now, start, found, partition=partition))
        return True

    async def append(self, key, partition):
        names = tuple(self.ledger.name() for _ in range(self.rng.choice((1, 1, 2, 3))))
        contents = [self.draw_content(name) for name in names]
        expected = self._offsets.get((key, partition), ABSENT)
        call = Write(self.name, self.now, inf, names, partition=partition, expected=expected)
        self.ledger.unanswered[names] = key, call
        call = await self._settle(key, call, contents)
        del self.ledger.unanswered[names]
        self.ledger.note(key, call)
        if call.place is None:
            self._offsets[key, partition] = expected if call.conflict is None else call.conflict
            return False
        self._offsets[key, partition] = call.place[1] + len(names) - 1
        if self.rng.random() < 0.2:  # as a program that has crashed before it could note the answer
            await self.pause(0.2)
            again = await self._settle(key, replace(call, began=self.now, place=None), contents, may_exist=True)
            # Its condition was judged with the first call. This one must only get the same result.
            self.ledger.note(key, replace(again, expected=None, is_refused=again.conflict is not None))
        return True

    async def _settle(self, key, call, contents, *, may_exist=False):
        """Return the call with its result. Once the records may exist, only a conflict says that they do not.

        It does not if the key was expected to be absent, since it may be so again when an earlier attempt arrives.
        """
        for _ in range(TRIES):
            try:
                place = await self._append(key, call, contents)
            except PenstockError as error:
                if error.reason is Reason.KEY_CHANGED:
                    is_refused = not may_exist or call.expected != ABSENT
                    return replace(call, ended=self.now, is_refused=is_refused, conflict=self._conflict_of(error))
                self._refused(error, key, call.began, call.partition, is_append=True)
                may_exist |= error.outcome is Outcome.UNKNOWN
                if not may_exist:
                    return replace(call, ended=self.now, is_refused=True)
            else:
                return replace(call, ended=self.now, place=place)
        return replace(call, ended=self.now)

    def _refused(self, error, key, began, partition, *, is_append=False):
        self.trace(key, str(error))
        if error.reason is Reason.KEY_IN_OTHER_PARTITION:
            if key is not None:
                self.ledger.note(key, Elsewhere(self.name, began, self.now, is_append, partition=partition))
            return
        is_off = error.reason is Reason.NO_KEY_INDEX and self.world.operator.index_was_off
        self.world.checks.count(f"errors {error.reason.name}")
        is_of_faults = error.outcome is not Outcome.DEFINITE or error.reason in self.world.explained
        if error.reason is Reason.INTERNAL or not (is_off or is_of_faults):
            self.fault(f"{key}: {type(error).__name__}: {error}", error)

    # ---- the client

    @contextlib.asynccontextmanager
    async def connected(self):
        self._topic = await self.opened(KeyedTopic(self.site.bootstrap, TOPIC))
        yield
        await self._topic.close()

    async def _get(self, keys, partition):
        if len(keys) == 1:
            records = [await self._topic.get(keys[0], partition=partition, timeout=self.timeout_s)]
        else:
            records = await self._topic.get_many(keys, partition=partition, timeout=self.timeout_s)
        return [one and seen(one.partition, one.offset, one.value, one.headers) for one in records]

    async def _history(self, key, partition, start):
        async for one in self._topic.history(key, start=start, partition=partition, timeout=self.timeout_s):
            yield seen(one.partition, one.offset, one.value, one.headers)

    async def _append(self, key, call, contents):
        first, *_ = await self._topic.append(
            key,
            [NewRecord(value, headers=headers) for value, headers in contents],
            expected_offset=None if call.expected == ABSENT else call.expected,
            partition=call.partition,
            request_id=call.names[0],
            timeout=self.timeout_s,
        )
        return first.partition, first.offset

    def _conflict_of(self, error):
        return ABSENT if error.offset is None else error.offset


class BareRacer(Racer):
    """The same without a client library. It stays with one node whatever that is, and reads small pages."""

    def __init__(self, world, host, node_id):
        super().__init__(world, host)
        self._address = self.site.bootstrap.split(",")[node_id - 1]
        self._stub = None

    @contextlib.asynccontextmanager
    async def connected(self):
        self._stub = None
        yield

    async def _call(self, method, request):
        self._stub = self._stub or KeyServiceStub(self.dependencies().dial(self._address, None, ()))
        try:
            return await answer_of(getattr(self._stub, method)(request, timeout=self.timeout_s))
        except PenstockError as error:
            if error.outcome is Outcome.UNKNOWN:
                self._stub = None  # its channel sends no pings, and may wait for a machine that has lost power
            raise

    async def _get(self, keys, partition):
        answer = await self._call("GetKeys", pb.GetKeysRequest(topic=TOPIC, keys=keys, partition=partition))
        return [_seen(one.record) if one.HasField("record") else None for one in answer.results]

    async def _history(self, key, partition, start):
        request = pb.GetKeyHistoryRequest(topic=TOPIC, key=key, from_offset=start, partition=partition)
        while True:
            request.max_records = self.rng.choice((1, 3, 20))
            page = await self._call("GetKeyHistory", request)
            for record in page.records:
                yield _seen(record)
            if not page.HasField("next_offset"):
                return
            request.from_offset, request.partition = page.next_offset, page.partition

    async def _append(self, key, call, contents):
        request = pb.AppendToKeyRequest(topic=TOPIC, key=key, request_id=call.names[0], partition=call.partition)
        if call.expected != ABSENT:
            request.expected_offset = call.expected
        for value, headers in contents:
            request.records.add(value=value, headers=[{"key": name, "value": text} for name, text in headers])
        answer = await self._call("AppendToKey", request)
        return answer.partition, answer.base_offset

    def _conflict_of(self, error):
        return int(error.metadata.get("offset", ABSENT))


def _seen(record):
    value = record.value if record.HasField("value") else None
    return seen(record.partition, record.offset, value, [(one.key, one.value) for one in record.headers])


class Writer(Racer):
    """An ordinary producer. It often reads a key as soon as its record is acknowledged."""

    def __init__(self, world, host, acks):
        super().__init__(world, host)
        self._acks = acks

    async def work(self):
        options = {"acks": self._acks, "linger_ms": 0, "delivery_timeout_ms": 1_500, "request_timeout_ms": 500}
        producer = await self.opened(Producer(self.site.bootstrap, **options))
        async with self.connected():
            while await self.pause(0.15):
                await self._write(producer, self.draw_key())
        await producer.close()

    async def _write(self, producer, key):
        name, began = self.ledger.name(), self.now
        value, headers = self.draw_content(name)
        partition = self.draw_partition(key, 0.25)
        try:
            delivery = await (await producer.send(TOPIC, value, key=key, headers=headers, partition=partition))
        except PenstockError as error:
            self.tolerate(error, (*ALLOWED, ClientClosedError), "writing")
            return
        call = Write(self.name, began, self.now, (name,), place=(delivery.partition, delivery.offset))
        if self._acks == "all":
            self.ledger.note(key, call)
        else:
            self.trace(key, call)
            self.ledger.weak.append((key, replace(call, may_repeat=True)))
        if self.rng.random() < 0.6:
            await self.get([key], None)


class Transactor(Racer):
    """Writes in transactions, which stay open for a while. It aborts some, and reads their keys as soon as they end."""

    async def work(self):
        async with self.connected():
            while await self.pause(0.05):
                await self._with_a_producer()

    async def _with_a_producer(self):
        options = {"transactional_id": self.site.host, "transaction_timeout_ms": 2_000, "delivery_timeout_ms": 1_500}
        producer = Producer(self.site.bootstrap, linger_ms=0, **options)
        try:
            await self.opened(producer)
            while await self.pause(0.15):
                with contextlib.suppress(TransactionAbortedError):
                    await self._transact(producer)
        except PenstockError as error:
            self.tolerate(error, ALLOWED, "transacting")
        finally:
            await producer.close()

    async def _transact(self, producer):
        began, sent, commits = self.now, [], self.rng.random() < 0.65
        async with producer.transaction() as transaction:
            for _ in range(self.rng.randint(1, 3)):
                key, name = self.draw_key(), self.ledger.name()
                value, headers = self.draw_content(name)
                partition = self.draw_partition(key, 0.25)
                result = await transaction.send(TOPIC, value, key=key, headers=headers, partition=partition)
                sent.append((key, name, result))
            await transaction.flush()
            await self.pause(self.rng.choice((0.001, 0.05, 0.2)))
            if commits:
                self.ledger.commits_began.update((name, self.now) for _, name, _ in sent)
            else:
                await transaction.abort()
        self.world.checks.count("commits" if commits else "aborts")
        for key, name, result in sent if commits else ():
            delivery = await result
            self.ledger.note(key, Write(self.name, began, self.now, (name,), place=delivery[1:3]))
        await self.get([key for key, _, _ in sent], None)


class Auditor(Racer):
    """After the faults: reads each key in each partition while a transaction has a record of it, then appends to it."""

    step = "opening"

    async def work(self):
        keys, partitions = list(self.ledger.keys), len(list(self.world.checks.partitions(internal=False)))
        async with self.connected():
            async with self._open_transaction(keys):
                self.step = "reading"
                await asyncio.gather(*(self._read(key, at) for key in keys for at in range(partitions)))
            self.step = "appending"
            await asyncio.gather(*(self._change(key, partition_of(key, partitions)) for key in keys))

    @contextlib.asynccontextmanager
    async def _open_transaction(self, keys):
        if not self.world.usage.transactions:
            yield
            return
        producer = await self.opened(Producer(self.site.bootstrap, transactional_id=self.site.host))
        async with producer.transaction() as transaction:
            for key in keys:
                await transaction.send(TOPIC, self.ledger.name().encode(), key=key)
            await transaction.flush()
            yield
            await transaction.abort()
        await producer.close()

    async def _read(self, key, partition):
        while not (await self.get([key], partition) and await self.history_of(key, partition, 0)):
            await self.pause(0.1)

    async def _change(self, key, home):
        await self.get([key], None)
        while not (await self.get([key], home) and await self.append(key, home)):
            await self.pause(0.1)


class Operator(Program):
    """Makes the topic, and turns its index on and off."""

    def __init__(self, world, host):
        super().__init__(world, host)
        self.has_topic = False
        self.index_was_off = bool(world.usage.index_from_s)
        self._switches = []

    def switch_off_and_on(self, off_s):
        self.index_was_off = True
        self._switches.append(off_s)

    async def work(self):
        usage, partitions = self.world.usage, self.world.options.partitions
        admin = self._admin = await self.opened(Admin(self.site.bootstrap, timeout_ms=1_500))
        await self._insist(lambda: admin.create_topic(TOPIC, partitions, 3, self._config()), TopicExistsError)
        self.has_topic = True
        if usage.index_from_s:
            await asyncio.sleep(usage.index_from_s)
            while usage.grows and len(list(self.world.checks.partitions(internal=False))) == partitions:
                with contextlib.suppress(InvalidRequestError, *ALLOWED):
                    await admin.add_partitions(TOPIC, partitions + 1)
                await asyncio.sleep(0.05)
            await self._switch(on=True)
        while await self.pause(0.1):
            if self._switches:
                await self._switch(on=False)
                await asyncio.sleep(self._switches.pop())
                await self._switch(on=True)
        await admin.close()

    def _config(self):
        world, rng = self.world, self.rng
        config = {
            "key_index": not world.usage.index_from_s,
            "min_insync_replicas": 1 if world.options.single_copies else 2,
        }
        if world.usage.is_compacted:
            kept_ms = rng.choice((0, 400, 60_000))
            config |= {"cleanup_policy": "compact", "min_dirty_ratio": 0, "delete_retention_ms": kept_ms}
        return config

    async def _switch(self, *, on):
        await self._insist(lambda: self._admin.alter_topic(TOPIC, {"key_index": on}))

    async def _insist(self, change, *done):
        while True:
            try:
                await change()
            except done:
                return
            except PenstockError as error:
                if error.reason is not Reason.INVALID_REPLICATION_FACTOR:  # so many nodes are not there yet
                    self.tolerate(error, ALLOWED, "changing the topic")
                await asyncio.sleep(0.1)
            else:
                return
