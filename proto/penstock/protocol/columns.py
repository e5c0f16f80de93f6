"""Reads a serialized RecordSet as columns, which is much faster than reading record by record. Pure."""

from itertools import groupby
from typing import NamedTuple

from google.protobuf.message import DecodeError

from penstock.internal.v1 import columns_pb2
from penstock.protocol.record_set import encode_record_set


class Columns(NamedTuple):
    """Records that all have a value, and either all have a key or none has. Their offsets are 0, 1, 2 and so on."""

    keys: list[bytes] | None
    """None if no record has a key."""
    values: list[bytes]
    stamps: list[tuple[int, int]]
    """Runs of equal timestamps: index of the first record, timestamp in ms."""


def columns_of(data: bytes, count: int, base_timestamp_ms: int, first: int = 0) -> Columns | None:
    """Return keys, values and timestamps of a RecordSet with `count` records, or None if it does not fit columns.

    `first` is the offset of its first record, if it is a part of a set.

    Columns do not show which record has which value, and which records have no timestamp. So this assumes the most
    likely distribution, and accepts it only if encoding the result gives the same bytes.
    """
    try:
        columns = columns_pb2.RecordSetColumns.FromString(data).records
    except DecodeError:
        return None
    keys, values, deltas = list(columns.key) or None, list(columns.value), list(columns.timestamp_delta_ms)
    untimed = count - len(deltas)  # a delta of 0 is not written; those are the first records, because time moves on
    if not values or len(values) != count or (keys and len(keys) != count) or untimed < 0:
        return None
    runs = [(0, base_timestamp_ms)] if untimed else []
    begin = untimed
    for delta, run in groupby(deltas):
        runs.append((begin, base_timestamp_ms + delta))
        begin += len(list(run))
    following = (first, base_timestamp_ms)
    try:
        return Columns(keys, values, runs) if encode_record_set(values, keys, {}, runs, following) == data else None
    except OverflowError:  # a time does not fit into 64 bits
        return None
