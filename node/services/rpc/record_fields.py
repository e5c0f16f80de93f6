"""Writes the protobuf encoding of the record fields that v1.SubscribedRecord and v1.Job have in common. Pure.

Subscribe and queues send these messages. Writing the bytes directly is much faster than building message objects.
"""

from collections.abc import Sequence
from functools import lru_cache

from google.protobuf.timestamp_pb2 import Timestamp

from penstock.protocol.record_set import TABLE_SIZE
from penstock.protocol.varints import varint
from penstock.v1 import consumer_service_pb2 as pb

# The protobuf tags of the fields: the field's number << 3 | its wire type.
OFFSET, _TIME, _HEADERS = b"\x18", b"\x22", b"\x4a"
KEY, VALUE, KEY_TEXT, VALUE_TEXT = b"\x2a", b"\x32", b"\x3a", b"\x42"
# The whole field `offset` for the offsets 0 to 127. Protobuf omits a field whose value is 0.
SMALL_OFFSETS = [b"", *(OFFSET + bytes([offset]) for offset in range(1, 128))]
LOW_OFFSETS = [OFFSET + bytes([offset | 0x80]) for offset in range(128)]
"""The first byte of the field `offset`, with its tag, for offsets above 127: indexed by their low 7 bits."""
VARINTS = [varint(number) for number in range(TABLE_SIZE)]
_FIRST_MS, _LAST_MS = -62_135_596_800_000, 253_402_300_799_999
"""The range of google.protobuf.Timestamp: the years 1 to 9999."""
_NONE_MS = -1
TIMES_KEPT = 256
"""The size of the cache of encoded times. The records of a batch often share one, and go to many workers."""


def length_delimited(tag: bytes, content: bytes) -> bytes:
    """Encode a length-delimited field (bytes, a string or a message): its tag, length and content."""
    size = len(content)
    return tag + (VARINTS[size] if size < TABLE_SIZE else varint(size)) + content


def is_text(content: bytes) -> bool:
    """Whether the bytes are valid UTF-8."""
    if content.isascii():
        return True
    try:
        content.decode()
    except UnicodeDecodeError:
        return False
    return True


def encode_headers(headers: Sequence[tuple[str, bytes | None]], *, as_text: bool) -> bytes:
    """Encode the field `headers`. With `as_text`, values that are valid UTF-8 are sent as text."""
    encoded = b""
    for key, value in headers:
        if value is not None and as_text and is_text(value):
            header = pb.SubscribedHeader(key=key, value_text=value.decode())
        else:
            header = pb.SubscribedHeader(key=key, value=value)
        encoded += length_delimited(_HEADERS, header.SerializeToString())
    return encoded


@lru_cache(TIMES_KEPT)
def encode_time(timestamp_ms: int) -> bytes:
    """Encode the field `time`. Return no bytes if the record has no timestamp, or one outside the years 1 to 9999."""
    if timestamp_ms == _NONE_MS or not _FIRST_MS <= timestamp_ms <= _LAST_MS:
        return b""
    seconds, ms = divmod(timestamp_ms, 1000)
    return length_delimited(_TIME, Timestamp(seconds=seconds, nanos=ms * 1_000_000).SerializeToString())
