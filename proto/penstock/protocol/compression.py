"""Compression of record sets with one library (cramjam). Decompression is limited to the size stated in the batch."""

from collections.abc import Callable

import cramjam

from penstock.v1 import record_pb2 as pb

COMPRESSIONS: dict[str, pb.Compression.ValueType] = {
    "none": pb.COMPRESSION_NONE,
    "gzip": pb.COMPRESSION_GZIP,
    "snappy": pb.COMPRESSION_SNAPPY,
    "lz4": pb.COMPRESSION_LZ4,
    "zstd": pb.COMPRESSION_ZSTD,
}
"""Names of the compressions in user settings."""

LZ4_LEVEL = 1
"""The library's default level is 10 times slower, and its output only 13 % smaller (measured with JSON)."""

_COMPRESS: dict[int, Callable[[bytes], bytes]] = {
    pb.COMPRESSION_NONE: lambda data: data,
    pb.COMPRESSION_GZIP: lambda data: bytes(cramjam.gzip.compress(data)),
    pb.COMPRESSION_SNAPPY: lambda data: bytes(cramjam.snappy.compress_raw(data)),
    pb.COMPRESSION_LZ4: lambda data: bytes(cramjam.lz4.compress(data, LZ4_LEVEL)),
    pb.COMPRESSION_ZSTD: lambda data: bytes(cramjam.zstd.compress(data)),
}
_DECOMPRESS_INTO: dict[int, Callable[[bytes, bytearray], int]] = {
    pb.COMPRESSION_GZIP: cramjam.gzip.decompress_into,
    pb.COMPRESSION_SNAPPY: cramjam.snappy.decompress_raw_into,
    pb.COMPRESSION_LZ4: cramjam.lz4.decompress_into,
    pb.COMPRESSION_ZSTD: cramjam.zstd.decompress_into,
}


class DecompressionError(ValueError):
    """The data does not decompress to its stated size."""


def compress(data: bytes, compression: int) -> bytes:
    """Compress `data`. Raises KeyError if `compression` is not one of COMPRESSIONS."""
    return _COMPRESS[compression](data)


def decompress(data: bytes, compression: int, size: int) -> bytes:
    """Decompress `data` to exactly `size` bytes. Never allocates more than that.

    Raises DecompressionError if the size is different, and KeyError if `compression` is not one of COMPRESSIONS.
    """
    if compression == pb.COMPRESSION_NONE:
        if len(data) != size:
            raise DecompressionError(f"the records have {len(data)} bytes, but the batch states {size}")
        return data
    target = bytearray(size)
    try:
        length = _DECOMPRESS_INTO[compression](data, target)
    except cramjam.DecompressionError as error:
        raise DecompressionError(f"the records do not decompress to the stated {size} bytes: {error}") from error
    if length != size:
        raise DecompressionError(f"the records decompress to {length} bytes, but the batch states {size}")
    return bytes(target)
