"""The store's write-ahead log: a ring buffer of write groups in one file. One write and one sync make a group durable.

A group begins at a multiple of ALIGN, so that a torn write touches no other. It follows the one before it, or begins at
position 0. The file grows until it has its capacity. A group is:

    salt (16 bytes), CRC-32C of all that follows (u32), its number, the number of the group before it, the number of the
    last group that was synced when this one was written (u64 each), length of the body (u32), body

The salt is the store's secret, so that neither another store's group nor bytes of a record can be mistaken for a group.
The state store (LMDB) says where the groups begin that are still needed (`JournalCursor`). Recovery follows the chain
from there. Apart from its file, this module does no IO.

Where the chain ends, a group is torn or was never written. That is damage if anything says that it had been synced: a
later group, the state store, or the note in the lock file. Otherwise it was never acknowledged as durable.
"""

import struct
from collections import deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple, Protocol

import google_crc32c

from penstock.protocol.tuples import new
from penstock.storage.layout import damaged

ALIGN = 4096
SALT_BYTES = 16
GROWTH_BYTES = (64 * 1024, 1024 * 1024)
"""The file grows by its own length, within these bounds. It is prefilled, as overwritten blocks sync faster."""

_CRC = struct.Struct(">I")
_NUMBERS = struct.Struct(">QQQI")
_CHECKED_AT = SALT_BYTES + _CRC.size
_HEADER_BYTES = _CHECKED_AT + _NUMBERS.size
_CURSOR = struct.Struct(">QQQQ")


class JournalDevice(Protocol):
    """What is needed of the journal's file. Positions and lengths are multiples of ALIGN."""

    def read(self) -> bytes:
        """Return the whole file."""
        ...

    def grow(self, length: int, zeros_from: int) -> bool:
        """Allocate the file up to `length`, and write zeros from `zeros_from` on. Return False if there is no space."""
        ...

    def write(self, position: int, *parts: bytes) -> None:
        """Write the parts in sequence, and pad with zeros to a multiple of ALIGN. Raises CommitFailedError."""
        ...

    def sync(self) -> None:
        """Make all writes durable. Raises CommitFailedError."""
        ...


class JournalCursor(NamedTuple):
    """What the state store knows of the journal."""

    position: int = 0  # where the first group that is needed begins, unless it begins at 0
    previous: int = 0  # number of the group before that one
    last: int = 0  # the highest group number assigned; a log's stored state may refer to it, so it is not reused
    synced: int = 0  # the groups up to this number are known to be durable

    def pack(self) -> bytes:
        """Return the content of its row."""
        return _CURSOR.pack(*self)

    @classmethod
    def unpack(cls, body: bytes) -> JournalCursor:
        """Read the content of its row."""
        return cls._make(_CURSOR.unpack(body))


class _JournalGroup(NamedTuple):
    """Position, size and number of a group in the ring."""

    position: int
    size: int  # with header and padding
    number: int
    previous: int


class WriteAheadJournal:
    """The ring of groups. `recover` comes first. Only the thread that commits may use it."""

    def __init__(self, file: JournalDevice, salt: bytes, capacity: int) -> None:
        self.capacity = capacity - capacity % ALIGN
        self.used = 0
        """Size of the groups that are still needed."""
        self.last = 0
        """The highest group number that was assigned."""
        self.synced = 0
        """All groups up to this number are durable, or are gone for good."""
        self._file = file
        self._salt = salt
        self._groups: deque[_JournalGroup] = deque()
        self._length = 0
        self._end = 0  # the position after the chain's last group
        self._previous = 0  # number of the last group in the chain; below `last` if unsynced groups were lost

    def recover(self, cursor: JournalCursor, noted: int) -> list[tuple[int, memoryview]]:
        """Return number and body of each group that is needed, and make them durable. Raises DamagedStoreError.

        `noted` is a group that is known to have been synced.
        """
        content = self._file.read()
        self._length = len(content) - len(content) % ALIGN
        self.capacity = max(self.capacity, self._length)
        self._end, self._previous = cursor.position, cursor.previous
        bodies = list(self._follow(content))
        # Strays are later groups that the chain does not reach. An intact one tells up to where groups had been synced.
        strays = [position for position in range(0, self._length, ALIGN) if self._is_stray(content, position)]
        synced_by_strays = [intact[2] for position in strays if (intact := self._read(content, position)) is not None]
        if max(noted, cursor.synced, *synced_by_strays) > self._previous:
            raise damaged(f"the group after number {self._previous} is missing in the journal")
        for position in strays:  # erased, so that none is mistaken for a later group with the same number
            self._file.write(position, bytes(ALIGN))
        self.last = max(self._previous, cursor.last)
        self.sync()  # the process that wrote them may have ended before its sync
        return bodies

    def _follow(self, content: bytes) -> Iterator[tuple[int, memoryview]]:
        while True:
            candidates = (self._read(content, position) for position in (self._end, 0))
            next_group = next((each for each in candidates if each and each[0].previous == self._previous), None)
            if next_group is None:
                return
            self._add(next_group[0])
            yield next_group[0].number, next_group[1]

    def _read(self, content: bytes, position: int) -> tuple[_JournalGroup, memoryview, int] | None:
        """Return the intact group at a position, its body, and which group was synced before it."""
        if position + _HEADER_BYTES > len(content) or not content.startswith(self._salt, position):
            return None
        number, previous, synced, length = _NUMBERS.unpack_from(content, position + _CHECKED_AT)
        end = position + _HEADER_BYTES + length
        if _CRC.unpack_from(content, position + SALT_BYTES)[0] != google_crc32c.value(
            content[position + _CHECKED_AT : end]
        ):
            return None
        group = _JournalGroup(position, size_of(length), number, previous)
        return group, memoryview(content)[position + _HEADER_BYTES : end], synced

    def _is_stray(self, content: bytes, position: int) -> bool:
        """Whether a group begins here, intact or not, that is later than the chain's last one."""
        if not content.startswith(self._salt, position):
            return False
        return bool(_NUMBERS.unpack_from(content, position + _CHECKED_AT)[0] > self._previous)

    def reserve(self, length: int) -> bool:
        """Return whether a body of this length can be appended now. Lets the file grow for it."""
        return self._position_for(size_of(length)) is not None

    def _position_for(self, size: int) -> int | None:
        start = self._groups[0].position if self._groups else None
        if start is not None and self._end <= start:  # the ring has wrapped
            return self._end if self._end + size <= start else None
        if self._reaches(self._end + size):
            return self._end
        return 0 if (size <= start if start is not None else self._reaches(size)) else None

    def _reaches(self, end: int) -> bool:
        """Return whether the file extends to `end`, after growing it if the capacity and the disk allow that."""
        if self._length < end <= self.capacity:
            length = min(end + min(max(self._length, GROWTH_BYTES[0]), GROWTH_BYTES[1]), self.capacity)
            if self._file.grow(length, end):
                self._length = length
        return end <= self._length

    def append(self, parts: Sequence[bytes], length: int) -> int:
        """Write a group for which `reserve` has just found room. Return its number. Raises CommitFailedError."""
        size, number = size_of(length), self.last + 1
        position = self._position_for(size)
        if position is None:
            raise OverflowError(f"the journal has no room for {size} bytes")
        checked = [_NUMBERS.pack(number, self._previous, self.synced, length), *parts]
        if length <= len(parts) * ALIGN:  # join small parts: the calls for each cost as much as copying a page
            checked = [b"".join(checked)]
        crc = 0
        for part in checked:
            crc = google_crc32c.extend(crc, part)
        self._file.write(position, self._salt + _CRC.pack(crc), *checked)
        self._add(new(_JournalGroup, (position, size, number, self._previous)))
        self.last = number
        return number

    def _add(self, group: _JournalGroup) -> None:
        self._groups.append(group)
        self.used += group.size
        self._end, self._previous = group.position + group.size, group.number

    def sync(self) -> None:
        """Make all groups durable. Raises CommitFailedError."""
        self._file.sync()
        self.synced = self._previous

    @property
    def file_bytes(self) -> int:
        """Length of the file."""
        return self._length

    def erase(self) -> None:
        """Overwrite the file with zeros, unless a group is needed. Raises CommitFailedError."""
        if not self._groups:
            self._file.write(0, bytes(self._length))
            self.sync()

    @property
    def is_synced(self) -> bool:
        """Whether all groups are durable."""
        return self.synced == self._previous

    @property
    def first(self) -> int:
        """Number of the oldest group that is needed, or of the next one."""
        return self._groups[0].number if self._groups else self.last + 1

    def cursor(self, needed: int) -> JournalCursor:
        """Return the cursor to store if no group below the number `needed` is needed any more."""
        first = next((group for group in self._groups if group.number >= needed), None)
        if first is None:
            return JournalCursor(self._end, self._previous, self.last, self.synced)
        return JournalCursor(first.position, first.previous, self.last, self.synced)

    def release(self, cursor: JournalCursor) -> None:
        """Free the groups before a cursor, which is durable in the state store now."""
        while self._groups and self._groups[0].number <= cursor.previous:
            self.used -= self._groups.popleft().size


def size_of(length: int) -> int:
    """Return what a body of this length takes in the journal."""
    return -(-(_HEADER_BYTES + length) // ALIGN) * ALIGN
