"""The turns of `benchmarks.keys` on Penstock and on JetStream. A turn raises CheckError or ClientError if it is wrong.

Keys are `key-N`. A value begins with N and with its version, which counts the key's records: see go_harness/keys.go.
"""

import asyncio
import random
import struct
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal, NamedTuple

import uvloop

from benchmarks.common.procfs import usages
from benchmarks.common.quiet import Patience, wait_quiet
from benchmarks.go_programs import KEY_CLIENT, load_of, run
from benchmarks.peers.jetstream import JetStream
from benchmarks.peers.jetstream_tools import CLIENT as JETSTREAM_CLIENT
from benchmarks.result import Load
from benchmarks.systems import penstock_senders
from benchmarks.systems.penstock import PenstockSystem
from benchmarks.workloads import ACKS_ALL, Workload
from penstock.client import Admin, BufferFullError, KeyedTopic, Producer
from penstock.protocol.keys import partition_of

PARTITIONS, REPLICAS, RECORD_BYTES = 6, 3, 100
CALLERS = 64
WARM_SHARE = 0.25
"""The unmeasured beginning of a turn, as a share of its measured time."""
FILLED_AT_ONCE = 200_000
SENT_IN_A_STEP = 2_000
"""After so many records the producer's event loop gets a turn."""
INDEX_TIMEOUT_S = 300.0
BRIEF = Patience(step_s=0.2, timeout_s=5.0)
_VALUE = struct.Struct(f">QQ{RECORD_BYTES - 16}x")

type KeyKind = Literal["key_reads", "key_appends"]


class CheckError(Exception):
    """A system has not stored what it has acknowledged."""


class Turn(NamedTuple):
    """The result of one turn."""

    statistic: float
    """A rate, or a time in µs."""
    cpu_us: float
    """The CPU time of all servers for each record or key, with what they have left to do after the turn."""


class KeyedRecord(NamedTuple):
    """A record that is ready to be sent, so that the client does little more than to batch it."""

    key: bytes
    value: bytes
    partition: int


@dataclass(frozen=True, slots=True)
class KeyLoad:
    """The calls of one turn of a client in Go."""

    topic: str
    kind: KeyKind
    numbers: Sequence[int]
    """The keys that are asked for."""
    seconds: float = 0.0
    clients: int = CALLERS
    per_call: int = 1
    versions: int = 1

    def to_json(self) -> dict[str, Any]:
        """Return the workload of the client."""
        workload = replace(_workload(self.topic, self.seconds), clients=self.clients).to_json()
        used = [{"number": number, "partition": partition_of(_key(number), PARTITIONS)} for number in self.numbers]
        return workload | {"kind": self.kind, "used": used, "per_call": self.per_call, "versions": self.versions}


def keyed_records(numbers: Iterable[int], version: int) -> list[KeyedRecord]:
    """Return one version of these keys."""
    keys = ((number, _key(number)) for number in numbers)
    return [KeyedRecord(key, _VALUE.pack(number, version), partition_of(key, PARTITIONS)) for number, key in keys]


def sample(keys: int, most: int) -> list[int]:
    """Draw other keys for each turn, so that none is in a cache because of an earlier one."""
    return random.sample(range(keys), min(keys, most))


def _key(number: int) -> bytes:
    return b"key-%d" % number


def _workload(topic: str, seconds: float = 0.0) -> Workload:
    workload = Workload(topic, "senders", PARTITIONS, REPLICAS, ACKS_ALL, RECORD_BYTES, clients=CALLERS)
    return replace(workload, seconds=seconds, warm_seconds=WARM_SHARE * seconds)


def _rate(load: Load, per_call: int = 1) -> Turn:
    keys = load.records * per_call
    return Turn(keys / load.seconds, 1e6 * (load.server_cpu_s or 0.0) / keys)


class PenstockKeys:
    """The turns on three nodes that are running."""

    def __init__(self, system: PenstockSystem) -> None:
        self._system = system
        self._indexed: set[str] = set()
        self.pids = system.pids()

    def create(self, topic: str, *, key_index: bool) -> None:
        """Create a topic, and wait for its leaders and replicas."""
        self._system.create(_workload(topic))
        if key_index:
            self._indexed.add(topic)
            uvloop.run(self._turn_on_index(topic))

    def fill(self, topic: str, keys: int, versions: int = 1) -> None:
        """Write all versions of so many keys, and wait until the nodes are idle."""
        for version in range(1, versions + 1):
            for first in range(0, keys, FILLED_AT_ONCE):
                records = keyed_records(range(first, min(keys, first + FILLED_AT_ONCE)), version)
                uvloop.run(self._write(topic, records))
        wait_quiet(self.pids, patience=Patience(timeout_s=30.0))

    def bulk(self, topic: str, records: Sequence[KeyedRecord]) -> Turn:
        """Write records as fast as possible. With an index, the time ends when the last ones can be read by key."""
        cpu_s = self._cpu_s()
        seconds = uvloop.run(self._write(topic, records))
        wait_quiet(self.pids, patience=BRIEF)
        return Turn(len(records) / seconds, 1e6 * (self._cpu_s() - cpu_s) / len(records))

    def singles(self, topic: str, seconds: float) -> Turn:
        """Let each caller publish one record with a key at a time."""
        before = uvloop.run(self._records_in(topic))
        load = penstock_senders.drive(self._system.grpc_addresses(), replace(_workload(topic, seconds), keys=1_000))
        if (stored := uvloop.run(self._records_in(topic)) - before) < load.records:
            raise CheckError(f"{load.records} records were acknowledged, but {topic} has only {stored} more")
        return _rate(load)

    def by_key(self, load: KeyLoad) -> Turn:
        """Read or append. The statistic is keys a second."""
        return _rate(KEY_CLIENT.drive(uvloop.run(self._leaders(load.topic)), load.to_json()), load.per_call)

    async def _turn_on_index(self, topic: str) -> None:
        async with Admin(self._system.bootstrap) as admin:
            await admin.alter_topic(topic, {"key_index": True})

    async def _leaders(self, topic: str) -> str:
        addresses = self._system.grpc_addresses().split(",")
        async with Admin(self._system.bootstrap) as admin:
            leaders = [partition.leader for partition in (await admin.describe_topic(topic)).partitions]
        if None in leaders:
            raise CheckError(f"a partition of {topic} has no leader")
        return ",".join(addresses[leader - 1] for leader in leaders if leader is not None)

    async def _records_in(self, topic: str) -> int:
        async with Admin(self._system.bootstrap) as admin:
            return sum(end.offset for end in await admin.list_offsets(topic, "latest"))

    async def _write(self, topic: str, records: Sequence[KeyedRecord]) -> float:
        """Write records of different keys, check that they are stored, and return the seconds that it took."""
        bootstrap, before = self._system.bootstrap, await self._records_in(topic)
        last = list({record.partition: record for record in records[-SENT_IN_A_STEP:]}.values())
        async with Producer(bootstrap) as producer, KeyedTopic(bootstrap, topic) as keyed:
            await producer.send_and_wait(topic, records[0].value, key=records[0].key)  # it learns the metadata
            if topic in self._indexed:
                await keyed.get_many([record.key for record in last], timeout=INDEX_TIMEOUT_S)  # so does this client
            began_s = time.perf_counter()
            await _send(producer, topic, records[1:])
            if topic in self._indexed:
                found = await keyed.get_many([record.key for record in last], timeout=INDEX_TIMEOUT_S)
                if [one and one.value for one in found] != [record.value for record in last]:
                    raise CheckError(f"the last records of {topic} are not found by their keys")
            seconds = time.perf_counter() - began_s
        if (stored := await self._records_in(topic) - before) != len(records):
            raise CheckError(f"{len(records)} records were acknowledged, but {topic} has {stored} more")
        return seconds

    def _cpu_s(self) -> float:
        return sum(usage.cpu_s for usage in usages(self.pids).values())


async def _send(producer: Producer, topic: str, records: Sequence[KeyedRecord]) -> None:
    send = producer.send_nowait
    for first in range(0, len(records), SENT_IN_A_STEP):
        for key, value, partition in records[first : first + SENT_IN_A_STEP]:
            try:
                send(topic, value, key=key, partition=partition)
            except BufferFullError:
                await producer.send(topic, value, key=key, partition=partition)
        await asyncio.sleep(0)
    await producer.flush()


class JetStreamKeys:
    """The turns on three servers that are running. A topic is a stream for each partition, and a key a subject."""

    def __init__(self, system: JetStream) -> None:
        self._bootstrap = system.bootstrap
        self.pids = system.pids()

    def create(self, load: KeyLoad) -> None:
        """Create the streams. For reads, write all versions of the keys."""
        for action in ("create", "fill_keys") if load.kind == "key_reads" else ("create",):
            run(JETSTREAM_CLIENT, [action, self._bootstrap], load.to_json())

    def by_key(self, load: KeyLoad) -> Turn:
        """Read or append. The statistic is keys a second."""
        return _rate(load_of(run(JETSTREAM_CLIENT, ["drive", self._bootstrap], load.to_json())))
