"""The producer's hot path: the records of an open batch, stored as columns, and the memory that all batches share.

`add` runs for each record that is sent. So both classes also exist in C (compiled_collected.c), with the same behavior,
and the accumulator uses those if they were built. Neither has a constructor: the caller sets all attributes.
"""

from typing import Any

RECORD_OVERHEAD = 26
"""The most bytes that a record needs on the wire, without its key, value and headers."""
RECORD_MEMORY = 128
"""Bytes of memory for each record, without its content: for its entry in the batch and for its delivery."""


class BufferMemory:
    """The memory for records that have no result yet."""

    __slots__ = ("buffer_bytes", "used_bytes")

    used_bytes: int
    buffer_bytes: int
    """The most that may be used."""


class BatchColumns:
    """The records of an open batch, as one list each of values, keys and waiters."""

    __slots__ = ("has_waiters", "keys", "memory", "room", "timestamp_ms", "values", "waiters")

    memory: BufferMemory
    room: int
    """How many more bytes the batch takes; negative for one large record."""
    timestamp_ms: int
    """Timestamp of the last record."""
    values: list[bytes | None]
    keys: list[bytes | None] | None
    """None as long as no record has a key."""
    waiters: list[Any]
    """For each record, in order: the future or callback that gets its result, or None."""
    has_waiters: bool
    """At least one waiter is not None."""

    def add(self, key: bytes | None, value: bytes | None, timestamp_ms: int, waiter: object, /) -> bool:
        """Add a record if it fits and needs no further checks: plain bytes, same timestamp. Return whether it did."""
        keys, memory = self.keys, self.memory
        if type(value) is not bytes or timestamp_ms != self.timestamp_ms or type(timestamp_ms) is not int:
            return False
        size = RECORD_OVERHEAD + len(value)
        if key is not None:
            if type(key) is not bytes or keys is None:
                return False
            size += len(key)
        used = memory.used_bytes + size + RECORD_MEMORY
        if size > self.room or used > memory.buffer_bytes:
            return False
        if keys is not None:
            keys.append(key)
        self.values.append(value)
        self.waiters.append(waiter)
        if waiter is not None:
            self.has_waiters = True
        self.room -= size
        memory.used_bytes = used
        return True
