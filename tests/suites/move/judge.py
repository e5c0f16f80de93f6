"""Compares the records of two clusters, with each other and with what programs have written and read. Pure."""

from collections.abc import Collection, Hashable, Iterable
from typing import NamedTuple

from tests.suites.applications.judge import complaint, exactly_once, in_order

Headers = tuple[tuple[str, bytes | None], ...]


class Record(NamedTuple):
    """A record as a client of Kafka sees it."""

    topic: str
    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    headers: Headers
    timestamp_ms: int
    is_append_time: bool = False

    @property
    def content(self) -> Hashable:
        """What MirrorMaker 2 keeps. No two records of the suite have the same."""
        return self.topic, self.partition, self.key, self.value, self.headers, self.timestamp_ms


def same_log(originals: Iterable[Record], copies: Iterable[Record]) -> list[str]:
    """Complain unless both have the same records at the same offsets."""
    return exactly_once(originals, copies)


def same_compacted_log(written: Collection[Record], copies: Collection[Record]) -> list[str]:
    """Complain unless each copy is a written record at its offset, and each key has its last one, even a tombstone."""
    return [
        *complaint("never written", sorted(set(copies) - set(written), key=_place)),
        *exactly_once(last_of_each_key(written), last_of_each_key(copies)),
    ]


def last_of_each_key(records: Iterable[Record]) -> list[Record]:
    """Return what compaction must leave."""
    return list({(one.topic, one.partition, one.key): one for one in sorted(records, key=_place)}.values())


def none_of(aborted: Iterable[Record], found: Iterable[Record]) -> list[str]:
    """Complain of each aborted record that was found, at whatever offset."""
    contents = {one.content for one in aborted}
    return complaint("aborted records", [one for one in found if one.content in contents])


def skipped(committed: Iterable[Record], read: Iterable[Record]) -> list[str]:
    """Complain of each record that a group has not read, at whatever offset."""
    contents = {one.content for one in read}
    return complaint("skipped", [one for one in committed if one.content not in contents])


def repeated(before: Iterable[Record], after: Iterable[Record]) -> list[Record]:
    """Return the records that a group has read both before and after it moved."""
    contents = {one.content for one in before}
    return [one for one in after if one.content in contents]


def same_order(originals: Iterable[Record], copies: Iterable[Record]) -> list[str]:
    """Complain unless each partition has the same records in the same order. Offsets may differ, and copies repeat."""
    return in_order(_by_partition(originals), dict.fromkeys(_by_partition(copies)))


def _by_partition(records: Iterable[Record]) -> list[tuple[Hashable, Hashable]]:
    return [((one.topic, one.partition), one.content) for one in sorted(records, key=_place)]


def _place(record: Record) -> tuple[str, int, int]:
    return record.topic, record.partition, record.offset
