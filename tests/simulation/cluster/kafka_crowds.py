"""Crowds of Kafka's producers, whose small batches wait in the leaders' lists (ADR 37).

Each producer has a connection of its own. Half of them are idempotent, and repeat a batch until it is acknowledged.
The others repeat nothing, and may send a batch before the former one is answered, or leave without the answer. So the
history demands of both that each record is there at most once, and in its order.
"""

import asyncio
import contextlib
import struct
from collections import deque
from functools import cache

from penstock.node.kafka.append_lists import CROWD
from penstock.node.kafka.errors import EXPECTED_CODES, ErrorCode
from penstock.node.kafka.messages.init_producer_id import InitProducerIdRequest
from penstock.node.kafka.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from penstock.node.kafka.wire import WriteBuffer
from penstock.protocol.batch import NOT_STAMPED, NewRecord, ProducerStamp, build
from penstock.protocol.kafka_batch import kafka_prefix
from penstock.protocol.payload import to_kafka
from tests.kafka.listener.generated import both_ways
from tests.simulation.cluster.history import Outcome, Sent
from tests.simulation.cluster.kafka_port import KAFKA_PORT
from tests.simulation.cluster.process import ClientProcess, LoopClock

PRODUCERS = 2 * CROWD
"""For each partition."""
PARTITIONS = 2
BATCHES = 3
ATTEMPTS = 3
PATIENCE_S = 1.0
APIS = {"Produce": (0, 13), "InitProducerId": (22, 4)}
"""Keys and versions. This Produce names topics by id."""
EXPLAINED = frozenset({*EXPECTED_CODES["Produce"].goes_on, ErrorCode.INVALID_TIMESTAMP})
"""Codes that faults explain."""
_codec = cache(both_ways)


class _Connection:
    """A client's connection. A request that gets no answer has None for it."""

    def __init__(self, end, loop):
        self._end, self._loop = end, loop
        self._asked = deque()
        end.on_frame = lambda data: loop.call_soon(self._receive, data)
        end.on_close = lambda _: loop.call_soon(self.close)

    @property
    def is_open(self):
        return self._end.is_open

    def send(self, api, request):
        key, version = APIS[api]
        out = WriteBuffer()
        out += struct.pack(">hhih1sb", key, version, 0, 1, b"k", 0)
        _codec(f"{api}Request").writers[version](out, request)
        body = b"".join(out.buffers())
        answer = self._loop.create_future()
        self._asked.append((api, answer))
        self._end.send(struct.pack(">i", len(body)) + body)
        timer = self._loop.call_later(PATIENCE_S, self.close)
        answer.add_done_callback(lambda _: timer.cancel())
        return answer

    def _receive(self, data):
        rest = memoryview(data)
        while rest and self._asked:
            end = 4 + struct.unpack_from(">i", rest)[0]
            api, answer = self._asked.popleft()
            answer.set_result(_codec(f"{api}Response").read_within(100, APIS[api][1], rest[:end], 9)[0])
            rest = rest[end:]

    def reset(self):
        """What is on its way may arrive, but nothing is sent again: it could come after the world's last reading."""
        self._end.close()
        self._end.connection.ended(self._end, "closed")

    def close(self):
        self.reset()
        while self._asked:
            self._asked.popleft()[1].set_result(None)


class KafkaCrowds(ClientProcess):
    """Runs a crowd whenever the plan says so. The world tells it the leaders, in place of Metadata."""

    def __init__(self, site, world):
        super().__init__(site)
        self._world = world
        self._producers = []
        self._connections = []

    async def work(self):
        self._producers = []
        await self.stopping.wait()
        await asyncio.gather(*self._producers)

    def crash(self):
        for connection in self._connections:
            connection.reset()
        super().crash()

    def gather(self, machine):
        """Write to some partitions that this machine leads, or else to those of another one."""
        if not self.incarnation or self.finishing or self.loop.is_closed():
            return
        world = self._world
        names = {topic_id: topic.name for topic_id, topic in world.checks.image.topics.items()}
        keys = [key for key in world.checks.partitions() if names[key.topic_id] in world.workload.topics.counts]
        self.rng.shuffle(keys)
        keys.sort(key=lambda key: world.leader_of(key) is not machine)
        for key in keys[:PARTITIONS]:
            for number in range(PRODUCERS):
                self.loop.call_soon(self._start, key, names[key.topic_id], number % 2)

    def _start(self, key, topic, is_idempotent):
        name = f"{self.name}.{len(self._producers)}"
        produce = self._produce_idempotently if is_idempotent else self._produce_plainly
        records = (self._note(name, topic, key, number) for number in range(BATCHES))
        self._producers.append(self.loop.create_task(produce(key, records)))

    def _note(self, name, topic, key, number):
        value = f"{name}-{number}".encode()
        sent = Sent(name, value, topic, key.partition, "all", idempotent=True, began=self.now)
        self.history.sent.append(sent)
        return sent

    async def _connect(self, key):
        """Return a connection to the partition's leader, or None."""
        if (leader := self._world.leader_of(key)) is None:
            return None
        loop, made, answered = self.loop, [], asyncio.Event()

        def answer(end):
            if not isinstance(end, str):
                made.append(_Connection(end, loop))
                self._connections += made
            loop.call_soon(answered.set)

        dial = self.site.network.connect(self.site.host, leader.host, KAFKA_PORT, answer)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(answered.wait(), PATIENCE_S)
        dial.give_up()
        return made[0] if made else None

    async def _produce_plainly(self, key, records):
        if (connection := await self._connect(key)) is None:
            return
        answers = []
        for sent in records:
            answers.append((sent, connection.send("Produce", self._request(key, sent, NOT_STAMPED))))
            if self.rng.random() < 0.7:
                await answers[-1][1]
        if self.rng.random() < 0.2:
            connection.close()
        for sent, answer in answers:
            self._settle(sent, key, await answer)
        connection.close()

    async def _produce_idempotently(self, key, records):
        if (connection := await self._connect(key)) is None:
            return
        given = await connection.send("InitProducerId", InitProducerIdRequest(None))
        for sequence, sent in enumerate(records if given is not None and not given.error_code else ()):
            request = self._request(key, sent, ProducerStamp(given.producer_id, given.producer_epoch, sequence))
            for _ in range(ATTEMPTS):
                self._settle(sent, key, await connection.send("Produce", request))
                if sent.outcome is Outcome.ACKED:
                    break
                await asyncio.sleep(0.5 * self.rng.random())
                if not connection.is_open or sent.error != ErrorCode.REQUEST_TIMED_OUT.name:
                    connection.close()
                    connection = await self._connect(key) or connection
                sent.outcome = Outcome.UNKNOWN  # this process may end before the next attempt is answered
            else:
                break
        connection.close()

    def _request(self, key, sent, stamp):
        record = NewRecord(b"crowd-%d" % self.rng.randrange(4), sent.value, LoopClock(self.loop).wall_ms())
        payload = to_kafka(build([record], stamp=stamp).SerializeToString(), 0).run()
        data = PartitionProduceData(key.partition, [kafka_prefix(0, 0, len(payload)), payload])
        return ProduceRequest(None, -1, int(800 * PATIENCE_S), [TopicProduceData("", key.topic_id, [data])])

    def _settle(self, sent, key, answer):
        result = None if answer is None else answer.responses[0].partition_responses[0]
        code = ErrorCode.REQUEST_TIMED_OUT if result is None else ErrorCode(result.error_code)
        sent.ended, sent.error = self.now, code.name
        if code is ErrorCode.NONE:
            sent.outcome, sent.offset = Outcome.ACKED, result.base_offset
            sent.topic_id, sent.at_partition = key
            self._world.checks.count("Kafka batches acknowledged")
        elif code not in EXPLAINED:
            self.fault(f"producing {sent.value!r}: {code.name}: {result.error_message}")
        elif code is ErrorCode.REQUEST_TIMED_OUT:
            sent.outcome = Outcome.UNKNOWN
        elif sent.outcome is Outcome.OPEN:  # a refusal says nothing of an earlier attempt
            sent.outcome = Outcome.FAILED
        self.trace(sent.value, sent.outcome.value, sent.offset, code.name)
