"""Finds the candidates of a search by key in the topic's index of keys, so that the others need not be read."""

from collections.abc import Sequence
from itertools import accumulate
from operator import attrgetter
from typing import NamedTuple

from penstock.internal.v1 import console_records_pb2 as pb
from penstock.node.process.clock import loop_s
from penstock.node.requests.keys.reader import KeyReader
from penstock.raft.metadata.image import TopicInfo
from penstock.v1 import record_pb2
from penstock.v1.key_service_pb2 import KeyRecord

LOOKUP_S = 0.5
"""How long a search waits for the index, which may still be being made, before it scans."""
MAX_CANDIDATE_BYTES = 1024 * 1024
"""The most bytes of candidates from one partition at a time, unless a single one has more."""


class Candidates(NamedTuple):
    """A part of a span, and all its records that have one of the keys, in the order of the search."""

    span: range
    records: list[pb.CandidateRecord]


class KeyLookup:
    """The lookup of the keys that one search stands for."""

    def __init__(self, reader: KeyReader, topic: TopicInfo, keys: Sequence[bytes], *, backwards: bool) -> None:
        self._reader, self._topic, self._keys, self._backwards = reader, topic, keys, backwards

    async def candidates(self, partition: int, span: range, limit: int) -> Candidates:
        """Look at the beginning of a span, or backwards at its end. `limit` is for each key. Raises PenstockError."""
        records: list[pb.CandidateRecord] = []
        for key in self._keys:
            found, left = await self._reader.history(
                self._topic, partition, key, span, limit, newest_first=self._backwards, deadline_s=loop_s() + LOOKUP_S
            )
            if left:
                span = self._before(span, left[-1] if self._backwards else left[0])
            records += (_candidate(key, record) for record in found)
            records.sort(key=attrgetter("offset"), reverse=self._backwards)
            sizes = list(accumulate(record.ByteSize() for record in records))
            fitting = max(1, sum(size <= MAX_CANDIDATE_BYTES for size in sizes))
            if fitting < len(records) and records[fitting].offset in span:
                span = self._before(span, records[fitting].offset)
            records = [record for record in records if record.offset in span]
        return Candidates(span, records)

    def _before(self, span: range, offset: int) -> range:
        """Return the part of a span that the search passes before it comes to an offset."""
        return range(offset + 1, span.stop) if self._backwards else range(span.start, offset)


def _candidate(key: bytes, found: KeyRecord) -> pb.CandidateRecord:
    record = record_pb2.Record(key=key, value=found.value if found.HasField("value") else None, headers=found.headers)
    return pb.CandidateRecord(offset=found.offset, timestamp_ms=found.timestamp_ms, record=record)
