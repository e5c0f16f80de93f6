"""Compression of the records in Kafka's batches.

Differs from `compression`, because Kafka's batches do not state how large their records are, and because its clients
read certain forms only: LZ4 frames of independent blocks, and Snappy blocks in the frames of xerial's library. Clients
write Snappy blocks without frames too. Decompression is bounded.
"""

import mmap
from collections.abc import Callable, Iterator
from struct import Struct
from typing import Any

import cramjam

from penstock.protocol.compression import DecompressionError, compress
from penstock.protocol.limits import MAX_RECORDS_SIZE
from penstock.v1 import record_pb2 as pb

_PRIVATE: dict[str, Any] = {"flags": mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS} if hasattr(mmap, "MAP_PRIVATE") else {}
"""The flags for memory that no other process shares. Windows has no other kind."""
_XERIAL = b"\x82SNAPPY\x00"
_XERIAL_HEAD = Struct(">8sii")  # magic, version, lowest version of a reader
_XERIAL_BLOCK = 32 * 1024
_BLOCK_SIZE = Struct(">I")
# Magic; version 1 with independent blocks; blocks of at most 4 MiB; checksum of these two bytes.
_LZ4_HEAD = bytes.fromhex("04224d18607073")
_LZ4_BLOCK = 4 * 1024 * 1024
_LZ4_SIZE = Struct("<I")
_LZ4_END = bytes(4)
_LZ4_UNCOMPRESSED = 1 << 31

_DECOMPRESS_INTO: dict[int, Callable[[Any, mmap.mmap], int]] = {
    pb.COMPRESSION_GZIP: cramjam.gzip.decompress_into,
    pb.COMPRESSION_LZ4: cramjam.lz4.decompress_into,
    pb.COMPRESSION_ZSTD: cramjam.zstd.decompress_into,
}


def compress_for_kafka(data: bytes, compression: int) -> bytes:
    """Compress records in a form that all of Kafka's clients read. `compression` is as in `BatchHeader`."""
    if compression == pb.COMPRESSION_SNAPPY:
        return b"".join(_xerial_frames(data))
    if compression == pb.COMPRESSION_LZ4:
        return b"".join((_LZ4_HEAD, *_lz4_blocks(data), _LZ4_END))
    return compress(data, compression)


def decompress_from_kafka(data: bytes | memoryview, compression: int, limit: int = MAX_RECORDS_SIZE) -> bytes:
    """Decompress records to at most `limit` bytes. Raises DecompressionError."""
    if compression == pb.COMPRESSION_NONE:
        if len(data) > limit:
            raise _too_large(limit)
        return bytes(data)
    try:
        if compression == pb.COMPRESSION_SNAPPY:
            return _snappy(memoryview(data), limit)
        return _bounded(data, _DECOMPRESS_INTO[compression], limit)
    except cramjam.DecompressionError as error:
        raise DecompressionError(f"the records do not decompress to at most {limit} bytes: {error}") from error


def _bounded(data: bytes | memoryview, decompress_into: Callable[[Any, mmap.mmap], int], limit: int) -> bytes:
    """Decompress data of unknown size. Takes as much memory as it writes, although the buffer can hold `limit`."""
    with mmap.mmap(-1, limit, **_PRIVATE) as target:
        return target[: decompress_into(data, target)]


def _snappy(data: memoryview, limit: int) -> bytes:
    if data[: len(_XERIAL)] != _XERIAL:
        return _raw_snappy(data, limit)
    parts = []
    position = _XERIAL_HEAD.size
    while position < len(data):
        if data[position : position + len(_XERIAL)] == _XERIAL and position + _XERIAL_HEAD.size <= len(data):
            position += _XERIAL_HEAD.size  # streams may be joined, as xerial's library allows; no block is so large
            continue
        if len(data) - position < _BLOCK_SIZE.size:
            raise DecompressionError("the records end within the size of a Snappy block")
        (size,) = _BLOCK_SIZE.unpack_from(data, position)
        position += _BLOCK_SIZE.size
        if size > len(data) - position:
            raise DecompressionError("the records end within a Snappy block")
        part = _raw_snappy(data[position : position + size], limit)
        limit -= len(part)
        parts.append(part)
        position += size
    return b"".join(parts)


def _raw_snappy(data: memoryview, limit: int) -> bytes:
    """Decompress one block, which states its size."""
    size = cramjam.snappy.decompress_raw_len(data)
    if size > limit:
        raise _too_large(limit)
    target = bytearray(size)
    if cramjam.snappy.decompress_raw_into(data, target) != size:
        raise DecompressionError("a Snappy block does not have the size that it states")
    return bytes(target)


def _too_large(limit: int) -> DecompressionError:
    return DecompressionError(f"the records have more than {limit} bytes")


def _xerial_frames(data: bytes) -> Iterator[bytes]:
    yield _XERIAL_HEAD.pack(_XERIAL, 1, 1)
    for begin in range(0, len(data), _XERIAL_BLOCK):
        block = bytes(cramjam.snappy.compress_raw(data[begin : begin + _XERIAL_BLOCK]))
        yield _BLOCK_SIZE.pack(len(block))
        yield block


def _lz4_blocks(data: bytes) -> Iterator[bytes]:
    for begin in range(0, len(data), _LZ4_BLOCK):
        part = data[begin : begin + _LZ4_BLOCK]
        block = bytes(cramjam.lz4.compress_block(part, store_size=False))
        if len(block) < len(part):
            yield _LZ4_SIZE.pack(len(block))
            yield block
        else:
            yield _LZ4_SIZE.pack(len(part) | _LZ4_UNCOMPRESSED)
            yield part
