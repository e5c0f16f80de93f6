"""Detects from its first bytes that a file is not text, and which format it has. Pure.

No signature here can be the start of a text file. If a format's magic number consists of letters, more bytes must
match.
"""

from typing import NamedTuple


class Kind(NamedTuple):
    """A format that people give where text is wanted."""

    name: str
    """Completes "the file is ..."."""
    advice: str

    def __str__(self) -> str:
        return f"{self.name}: {self.advice}"


def _compressed(program: str) -> Kind:
    return Kind(f"compressed with {program}", f"decompress it first, as with `{program} -dc FILE`")


GZIP, BZIP2, XZ = map(_compressed, ("gzip", "bzip2", "xz"))
_SAVE, _CONVERT, _UNPACK = "save the table as CSV first", "convert it to CSV or JSON first", "unpack it first"
_TAR = Kind("a tar archive", _UNPACK)
_TAR_MARKS, _TAR_MARK_AT = (b"ustar\0", b"ustar  \0"), 257
_BEGINNINGS = {
    b"\x1f\x8b": GZIP,
    **{b"BZh%d%s" % (level, block): BZIP2 for level in range(1, 10) for block in (b"1AY&SY", b"\x17rE8P\x90")},
    b"\xfd7zXZ\0": XZ,
    b"\x28\xb5\x2f\xfd": _compressed("zstd"),
    b"\x50\x2a\x4d\x18": _compressed("zstd"),  # a skippable frame, with which pzstd begins
    b"\x04\x22\x4d\x18": _compressed("lz4"),
    b"\x5d\0\0": _compressed("lzma"),
    b"LZIP\x01": _compressed("lzip"),
    b"\x89LZO\0": _compressed("lzop"),
    b"\x78\x9c": Kind("compressed with zlib", "decompress it first, as with `pigz -dc FILE`"),
    b"\x1f\x9d\x90": Kind("compressed with compress", "decompress it first, as with `gzip -dc FILE`"),
    b"\xff\x06\0\0sNaPpY": Kind("compressed with Snappy", "decompress it first"),
    b"PK\x03\x04": Kind("a spreadsheet's own file (xlsx, ods), or a ZIP archive", f"{_SAVE}, or unpack it"),
    b"PK\x05\x06": Kind("an empty ZIP archive", "it has no file"),
    b"7z\xbc\xaf\x27\x1c": Kind("a 7z archive", _UNPACK),
    b"Rar!\x1a\x07": Kind("a RAR archive", _UNPACK),
    b"\xd0\xcf\x11\xe0": Kind("a spreadsheet's own file (xls), or another of Microsoft Office", _SAVE),
    b"PAR1\x15": Kind("a Parquet file", _CONVERT),
    b"Obj\x01": Kind("an Avro data file", _CONVERT),
    b"ARROW1\0": Kind("an Arrow or Feather file", _CONVERT),
    b"SQLite format 3\0": Kind("an SQLite database", "export the table as CSV first"),
    b"%PDF-1.": Kind("a PDF document", "it has no lines of text"),
    b"\x89PNG": Kind("a PNG picture", "it has no lines of text"),
    b"\xff\xd8\xff": Kind("a JPEG picture", "it has no lines of text"),
    b"\xfe\xed\xfe\xed": Kind("a Java key store", "export what it has in the format PEM"),
}


def kind_of(head: bytes) -> Kind | None:
    """Return the kind of a file with this beginning, or None for text and unknown formats."""
    if head.startswith(_TAR_MARKS, _TAR_MARK_AT):
        return _TAR
    return next((kind for beginning, kind in _BEGINNINGS.items() if head.startswith(beginning)), None)


def may_become_known(head: bytes) -> bool:
    """Return whether more bytes could make this the beginning of a known kind."""
    return any(beginning.startswith(head) and beginning != head for beginning in _BEGINNINGS)
