"""Replicas of one log on real stores, whose copiers call each other's services directly."""

import asyncio
import random
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import lmdb

from penstock.node.partitions.awaited_writes import AwaitedWrites
from penstock.node.partitions.compaction_bounds import CompactionBounds
from penstock.node.partitions.repair.copier import NoCopyError, RangeCopier
from penstock.node.partitions.repair.gaps import GapFiller
from penstock.node.partitions.repair.service import RepairService
from penstock.node.partitions.replication.replica import ReplicaCore
from penstock.protocol.batch import NewRecord, ProducerStamp, build, header_of, seal
from penstock.protocol.markers import marker
from penstock.storage import CheckpointHighWatermark, DamagedBlockError, LogBatch, StorageError, Store, Write
from penstock.storage.batch_records import contents_of
from penstock.storage.blocks import FIRST_SEGMENT, BlockIndexEntry
from penstock.storage.repair import read_range
from tests.node.partitions.replication.test_rules import LAG_MS, bounds
from tests.storage.support import append, as_kafka, commit, done, new_log, new_store, options, settle
from tests.storage.test_compacted_transactions import compact

EVERYTHING = 2**40


class History:
    """Batches with a few keys, tombstones, transactions and leader epochs; and what a reader is to make of them."""

    def __init__(self, rng: random.Random, count: int, *, transactions: bool = True) -> None:
        self.batches: list[LogBatch] = []
        self.records: dict[int, tuple[bytes, bytes | None]] = {}
        """By offset. Only those that count."""
        self._rng, self._epoch, self._end = rng, 0, 0
        self._open: dict[int, dict[int, tuple[bytes, bytes | None]]] = {}
        self._epochs = dict.fromkeys((1, 2), 0)
        for _ in range(count):
            self._epoch += rng.random() < 0.03
            producer = rng.choice((None, None, None, 1, 2)) if transactions else None
            if producer in self._open and rng.random() < 0.4:
                self._finish(producer)
            else:
                self._write(producer)
        for producer in list(self._open):
            self._finish(producer)

    def _write(self, producer: int | None) -> None:
        rng, end = self._rng, self._end
        entries = [
            (b"%d" % rng.randrange(end // 2, end // 2 + 12), None if rng.random() < 0.25 else rng.randbytes(150))
            for _ in range(rng.randint(1, 3))
        ]
        records = [NewRecord(key, value, end) for key, value in entries]
        message = build(records)
        if producer is not None:
            stamp = ProducerStamp(producer, self._epochs[producer], len(self._open.setdefault(producer, {})))
            message = build(records, stamp=stamp)
            message = seal(message.records, header_of(message)._replace(transactional=True))
        self._open.get(producer or 0, self.records).update(enumerate(entries, end))
        self._add(message, is_kafka=producer is None and rng.random() < 0.2)

    def _finish(self, producer: int) -> None:
        committed, records = self._rng.random() < 0.5, self._open.pop(producer)
        self.records |= records if committed else {}
        self._add(marker(producer, self._epochs[producer], committed=committed, now_ms=self._end))
        self._epochs[producer] += 1

    def _add(self, message: Any, *, is_kafka: bool = False) -> None:
        header, start = header_of(message), self._end
        self._end += header.record_count
        batch = LogBatch(start, self._end - 1, self._epoch, start, header, message.SerializeToString())
        self.batches.append(as_kafka(batch) if is_kafka else batch)


def table(records: dict[int, tuple[bytes, bytes | None]]) -> dict[bytes, bytes]:
    """The keys that are left after these records."""
    return {key: value for key, value in dict(records[at] for at in sorted(records)).items() if value is not None}


class Replica:
    """A store with one log."""

    def __init__(self, path: Path, batches: Sequence[LogBatch] = ()) -> None:
        self.path = path
        self.is_wanted = self.is_down = False
        self._open(new_store(path, durability="os", ballast_bytes=0, journal_bytes=1 << 20))
        self.extend(batches)

    def _open(self, store: Store) -> None:
        self.store, self.log = store, new_log(store)
        self.awaits_seed = False
        self.service = RepairService(store, lambda _: setattr(self, "is_wanted", True), lambda _: self.awaits_seed)
        self.writes = AwaitedWrites(self._submit)

    def reopen(self) -> None:
        self.store.close()
        self._open(Store.open(self.path, options(durability="os", ballast_bytes=0, journal_bytes=1 << 20)))

    def _submit(self, write: Write) -> None:
        asyncio.get_running_loop().call_soon(self.writes.on_outcomes, commit(self.store, write))

    def extend(self, batches: Sequence[LogBatch]) -> None:
        if batches:
            append(self.store, self.log, *batches)
            done(self.store, CheckpointHighWatermark(self.log, self.log.state.log_end_offset))
            settle(self.store)

    def compact(self, now_ms: int) -> None:
        compact(self.store, self.log, now_ms)
        settle(self.store)

    def unary_unary(self, _: str, request_serializer: Any, response_deserializer: Any, **__: Any) -> Callable[..., Any]:
        """The replica is its own channel."""

        async def call(request: Any, **_: Any) -> Any:
            response = await self.service.ReadRange(type(request).FromString(request_serializer(request)), self)
            return response_deserializer(response.SerializeToString())

        return call

    async def abort(self, code: grpc.StatusCode, details: str) -> None:
        """It is also the context of its calls."""
        raise grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), details)

    def copier(self, others: Iterable[Replica], core: ReplicaCore | None = None) -> RangeCopier:
        """Without `core`, the replica has no role."""
        core = core or ReplicaCore(1, bounds(), 0, LAG_MS)
        channels = {node: lambda each=each: None if each.is_down else each for node, each in enumerate(others, 2)}
        shell = SimpleNamespace(node_id=1, run=lambda step: step(core))
        partition = SimpleNamespace(compaction=CompactionBounds(), shell=shell)
        return RangeCopier(partition, self.log, channels, self.writes, 1)

    # ---- damage

    def blocks(self) -> list[BlockIndexEntry]:
        """Those in segments."""
        start = self.log.state.first_offset
        found = self.log.look(lambda snapshot: list(snapshot.batches.blocks(start, EVERYTHING)))
        return [block for block in found if block.segment >= FIRST_SEGMENT]

    def flip(self, block: BlockIndexEntry, *, in_heads: bool, at: float | LogBatch = 0.5) -> None:
        """`at`: a share of the row's length, or the batch in whose payload the bit is."""
        file, key = self.store.environment.segments.file(block.segment), (2 * block.number + (not in_heads)).to_bytes(4)
        with lmdb.open(str(file), subdir=False, lock=False, sync=False) as segment, segment.begin(write=True) as txn:
            row = bytearray(txn.get(key))
            row[row.index(at.payload) if isinstance(at, LogBatch) else int(at * len(row))] ^= 1
            txn.put(key, bytes(row))

    def damages(self) -> list[DamagedBlockError]:
        found, offset, end = [], self.log.state.first_offset, self.log.state.log_end_offset
        while offset < end:
            read = read_range(self.log, offset, end)
            found += [read.damage] if read.damage else []
            offset = read.damage.end if read.damage else read.end
        return found

    async def repair(self, others: Sequence[Replica]) -> list[Exception]:
        """Try each damaged range once. Return the failures."""
        failures = []
        for damage in self.damages():
            try:
                await self.copier(others).repair(damage)
            except (NoCopyError, StorageError) as error:
                failures.append(error)
        return failures

    async def give_up(self, others: Sequence[Replica], *, force: bool = False) -> list[tuple[int, int]]:
        filler, copier = GapFiller(self.log, has_transactions=True), self.copier(others)
        return [lost for damage in self.damages() for lost in await copier.give_up(damage, filler, force=force)]

    # ---- what it has

    def batches(self) -> list[LogBatch]:
        return self.log.read(self.log.state.first_offset, EVERYTHING, EVERYTHING)

    def records(self) -> dict[int, tuple[bytes, bytes | None]]:
        """What a reader of committed records gets."""
        batches, aborted = self.log.read_decided(self.log.state.first_offset, EVERYTHING, EVERYTHING)
        contents = (contents_of(each) for each in batches if each.base_offset not in aborted)
        survivors = (record for each in contents if each is not None for record in each.survivors())
        return {each.offset: (each.key, None if each.is_tombstone else each.record.value) for each in survivors}
