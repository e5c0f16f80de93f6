"""The latest offset of each key, in a table of fixed size (Kafka's OffsetMap). Pure.

Keys are known only by a digest of 128 bits. With a secret salt, nobody can make two keys that count as one, or that
crowd one place of the table. Among a thousand million keys, two have the same digest with a chance of 10^-21.

The table has no object for an entry: the digests are in one buffer, in buckets, and the offsets in another one. An
entry is in the first bucket with room, from the one that its digest selects. Entries are never removed.
"""

from array import array
from collections.abc import Iterable
from hashlib import blake2b

SALT_BYTES = blake2b.SALT_SIZE
DIGEST_BYTES = 16
BUCKET_SLOTS = 16
BUCKET_KEYS = 13
"""Keys for each bucket of a full map. With more, searches would go through many buckets."""
ENTRY_BYTES = 30
"""Memory for a key: its share of a bucket's digests, offsets and count."""
_BUCKET_BYTES = BUCKET_SLOTS * DIGEST_BYTES


class OffsetMap:
    """Has room for `capacity` keys. `salt`: at most SALT_BYTES."""

    def __init__(self, capacity: int, salt: bytes) -> None:
        self.capacity = capacity
        self._buckets = capacity // BUCKET_KEYS + 1  # so there is always one with room
        self._digests = bytearray(self._buckets * _BUCKET_BYTES)
        self._offsets = array("q", [-1]) * (self._buckets * BUCKET_SLOTS)
        """-1 in a slot that is free."""
        self._counts = bytearray(self._buckets)
        self._size = 0
        self._salted = blake2b(digest_size=DIGEST_BYTES, salt=salt)

    def __len__(self) -> int:
        return self._size

    def put_all(self, keys: list[bytes], offsets: Iterable[int]) -> bool:
        """Store the offset of each key, in order. False: there is no room for the new keys, and nothing is stored."""
        digests, room = self._digests_of(keys), self.capacity - self._size
        if len(digests) > room and sum(self._offsets[self._slot(each)] < 0 for each in set(digests)) > room:
            return False
        stored, slot_of = self._offsets, self._slot
        for digest, offset in zip(digests, offsets, strict=True):
            slot = slot_of(digest)
            if stored[slot] < 0:
                self._digests[slot * DIGEST_BYTES : (slot + 1) * DIGEST_BYTES] = digest
                self._counts[slot // BUCKET_SLOTS] += 1
                self._size += 1
            stored[slot] = offset
        return True

    def get_all(self, keys: list[bytes]) -> list[int]:
        """Return the offset of each key, or -1."""
        return list(map(self._offsets.__getitem__, map(self._slot, self._digests_of(keys))))

    def _digests_of(self, keys: list[bytes]) -> list[bytes]:
        digests, salted = [], self._salted.copy  # faster than a new one
        for key in keys:
            hashed = salted()
            hashed.update(key)
            digests.append(hashed.digest())
        return digests

    def _slot(self, digest: bytes) -> int:
        """Return the slot that has the digest, or else the free one that would get it.

        That a digest is found across two slots is as unlikely as that two keys have the same one.
        """
        bucket = hash(digest) % self._buckets
        while True:
            start = bucket * _BUCKET_BYTES
            at = self._digests.find(digest, start, start + _BUCKET_BYTES)
            if at >= 0:
                return at // DIGEST_BYTES
            count = self._counts[bucket]
            if count < BUCKET_SLOTS:
                return bucket * BUCKET_SLOTS + count
            bucket = (bucket + 1) % self._buckets
