"""Compressed input is unpacked as it arrives; other files that are no text are refused by name."""

import bz2
import gzip
import io
import lzma
import tarfile
import zipfile
import zlib
from collections.abc import Callable

import cramjam
import pytest

from penstock.client.cli.records.input.entries import InputError
from penstock.client.cli.records.input.text import PIECE_BYTES, unpacked

pytestmark = pytest.mark.long

TEXT = b"who;what\nida;tea\n"
each_compression = pytest.mark.parametrize("compress", [gzip.compress, bz2.compress, lzma.compress])
Compress = Callable[[bytes], bytes]


def _read(data: bytes, size: int = 1 << 20) -> bytes:
    return b"".join(unpacked(data[start : start + size] for start in range(0, len(data), size)))


def _zip() -> bytes:
    with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
        archive.writestr("orders.csv", TEXT)
    return content.getvalue()


@each_compression
@pytest.mark.parametrize("size", [1, 7, 1000])
def test_all_members_are_read(compress: Compress, size: int) -> None:
    assert _read(compress(TEXT) + compress(b"") + bytes(4) + compress(b"bob;milk\n"), size) == TEXT + b"bob;milk\n"


@each_compression
def test_memory_does_not_grow_with_what_a_small_file_has(compress: Compress) -> None:
    sizes = [len(piece) for piece in unpacked([compress(b"\n" * (3 * PIECE_BYTES + 1))])]
    assert (max(sizes), sum(sizes)) == (PIECE_BYTES, 3 * PIECE_BYTES + 1)


@each_compression
def test_a_cut_or_damaged_file_is_never_taken_for_whole(compress: Compress) -> None:
    with pytest.raises(InputError, match="its end is missing"):
        _read(compress(TEXT)[:-3])
    with pytest.raises(InputError, match="but damaged"):
        _read(compress(TEXT) + b"and more lines of text\n")


@pytest.mark.parametrize(
    ("data", "told"),
    [
        (bytes(cramjam.zstd.compress(TEXT)), "compressed with zstd: .*`zstd -dc FILE`"),
        (bytes(cramjam.lz4.compress(TEXT)), "compressed with lz4"),
        (lzma.compress(TEXT, lzma.FORMAT_ALONE), "compressed with lzma"),
        (zlib.compress(TEXT), "compressed with zlib"),
        (b"LZIP\x01\x0c", "compressed with lzip"),
        (_zip(), "xlsx.*ZIP archive"),
        (b"PAR1\x15\x04", "Parquet"),
        (gzip.compress(tarfile.TarInfo("orders.csv").tobuf()), "gzip, and what it has is a tar archive"),
    ],
    ids=["zstd", "lz4", "lzma", "zlib", "lzip", "zip", "parquet", "tar"],
)
def test_other_files_are_refused_by_name(data: bytes, told: str) -> None:
    with pytest.raises(InputError, match=f"{told}.*--whole-file"):
        _read(data)


@pytest.mark.parametrize("text", [b"", b"P", b"PAR1,PAR2\n", b"BZh9\n", b"PK\n", b"Obj\n"])
def test_text_that_begins_like_another_file(text: bytes) -> None:
    assert _read(text, 1) == text
