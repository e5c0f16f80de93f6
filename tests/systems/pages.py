"""LMDB's pages are those of the system: 4 KiB on most, 16 KiB on Apple's processors."""

import tempfile

import lmdb


def page_bytes() -> int:
    """Return the size of LMDB's pages on this machine."""
    with tempfile.TemporaryDirectory() as folder, lmdb.open(folder, map_size=1 << 20, sync=False) as environment:
        return int(environment.stat()["psize"])


PAGE = page_bytes()
