"""Compressed records: whatever does not decompress to exactly the stated size is refused, by each library version."""

import pytest

from penstock.protocol.compression import COMPRESSIONS, DecompressionError, compress, decompress

PAYLOAD = b"ab" * 500
COMPRESSED = [pytest.param(number, id=name) for name, number in COMPRESSIONS.items() if name != "none"]


@pytest.mark.parametrize("compression", COMPRESSED)
def test_it_comes_back(compression: int) -> None:
    for payload in (b"", b"a", PAYLOAD):
        assert decompress(compress(payload, compression), compression, len(payload)) == payload


@pytest.mark.parametrize("compression", COMPRESSED)
def test_damaged_data_is_refused(compression: int) -> None:
    data = compress(PAYLOAD, compression)
    for damaged in (b"", data[:-1], data + b"xyz", data + data):
        with pytest.raises(DecompressionError):
            decompress(damaged, compression, len(PAYLOAD))


@pytest.mark.parametrize("compression", COMPRESSED)
def test_another_size_is_refused(compression: int) -> None:
    data = compress(PAYLOAD, compression)
    for size in (0, len(PAYLOAD) - 1, len(PAYLOAD) + 1):
        with pytest.raises(DecompressionError):
            decompress(data, compression, size)
