"""The producer fields that stand for the request id of an append by key (docs/internals/adr/0003). Pure.

Producer id and epoch depend on the key and the id alone, so they find the original. The sequence describes that call.
So a repeat is compared without the records, which compaction or a trim may have removed.
"""

from collections.abc import Iterable
from hashlib import sha256

from penstock.protocol.batch import MAX_SEQUENCE, ProducerStamp, stamp_of

_NO_TEXT = b"\xff"
"""No UTF-8 begins so. Therefore no request id of Publish has such a name."""
_EXPECTS_ABSENT = 1
"""The lowest bit of the sequence. The other 30 are a digest of the values."""


def key_stamp(key: bytes, request_id: str, values: Iterable[bytes | None], *, expects_absent: bool) -> ProducerStamp:
    """Return the stamp of an append. A value of None is a tombstone."""
    name = _NO_TEXT + _length(key) + key + request_id.encode()
    digest = sha256(_length(name) + name)
    for value in values:
        digest.update(_length(value))
        digest.update(value or b"")
    sequence = int.from_bytes(digest.digest()[:4], "big") & MAX_SEQUENCE & ~_EXPECTS_ABSENT
    return stamp_of(name)._replace(base_sequence=sequence | _EXPECTS_ABSENT * expects_absent)


def _length(content: bytes | None) -> bytes:
    return (-1 if content is None else len(content)).to_bytes(4, "big", signed=True)


def have_same_values(stamp: ProducerStamp, other: ProducerStamp) -> bool:
    """Return whether two calls with one key and request id have the same values."""
    return stamp.base_sequence | _EXPECTS_ABSENT == other.base_sequence | _EXPECTS_ABSENT


def has_expected_absent(stamp: ProducerStamp) -> bool:
    """Return whether the call had no `expected_offset`."""
    return bool(stamp.base_sequence & _EXPECTS_ABSENT)
