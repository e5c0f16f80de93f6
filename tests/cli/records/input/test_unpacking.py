"""Compressed input is unpacked as it arrives, and never taken for whole if it is not."""

import bz2
import gzip
import lzma

import cramjam
import pytest

from penstock.cli.records.input.files import CHUNK_BYTES, unpacked
from penstock.client.text.entries import InputError, InputProgress

pytestmark = pytest.mark.long

TEXT = b"who;what\nida;tea\n"
COMPRESSIONS = {
    "gzip": gzip.compress,
    "bzip2": bz2.compress,
    "xz": lzma.compress,
    "zstd": lambda data: bytes(cramjam.zstd.compress(data)),
}
each_compression = pytest.mark.parametrize("compress", COMPRESSIONS.values(), ids=list(COMPRESSIONS))


@pytest.fixture
def chunks(tmp_path):
    def read(data):
        (file := tmp_path / "no matter.gz").write_bytes(data)
        return list(unpacked(file, InputProgress()))

    return read


@each_compression
def test_all_members_are_read(chunks, compress):
    assert b"".join(chunks(compress(TEXT) + compress(b"") + compress(b"bob;milk\n"))) == TEXT + b"bob;milk\n"


@each_compression
def test_memory_does_not_grow_with_what_a_small_file_has(chunks, compress):
    sizes = [len(piece) for piece in chunks(compress(b"\n" * (3 * CHUNK_BYTES + 1)))]
    assert max(sizes) <= CHUNK_BYTES
    assert sum(sizes) == 3 * CHUNK_BYTES + 1


@each_compression
def test_a_cut_or_damaged_file_is_never_taken_for_whole(chunks, compress):
    with pytest.raises(InputError, match="its end is missing"):
        chunks(compress(TEXT)[:-3])
    for rest in (b"and more lines of text\n", b"?" + compress(TEXT)[1:]):
        with pytest.raises(InputError, match="but damaged"):
            chunks(compress(TEXT) + rest)


@pytest.mark.parametrize("text", [b"", b"P", b"PAR1,PAR2\n", b"BZ\n", b"PK\n", b"Obj\n"])
def test_text_that_begins_like_another_file(chunks, text):
    assert b"".join(chunks(text)) == text
