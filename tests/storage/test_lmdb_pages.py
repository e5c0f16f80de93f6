"""The reader of LMDB's pages finds what LMDB finds, and says what is wrong with a page."""

import errno
import os
from pathlib import Path
from unittest import mock

import lmdb
import pytest

from penstock.storage import DamagedStoreError, lmdb_pages
from penstock.storage.lmdb_pages import LmdbPageReader
from penstock.storage.meta_pages import NEW_FILE
from tests.systems.pages import PAGE

COUNT = 600


def key_of(number: int) -> bytes:
    return number.to_bytes(2).ljust(400, b"k")


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """A file from which rows were deleted, so that branches have keys that their leaves lack."""
    path = tmp_path / "file.mdb"
    with lmdb.open(str(path), map_size=1 << 26, subdir=False, lock=False, sync=False, lib_version=NEW_FILE) as written:
        with written.begin(write=True) as txn:
            for number in range(COUNT):
                txn.put(key_of(number), b"%d" % number)
        with written.begin(write=True) as txn:
            for number in range(0, COUNT, 3):
                txn.delete(key_of(number))
    return path


def test_the_row_before_a_deleted_one_is_found_also_in_another_leaf(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lmdb_pages, "CACHED_BRANCHES", 1)
    pages = LmdbPageReader(file)
    found = [pages.floor(pages.main, key_of(number)) for number in range(COUNT)]
    assert [node and node.value for node in found] == [None, *(b"%d" % (at - (at % 3 == 0)) for at in range(1, COUNT))]


def test_a_bad_sector_is_damage(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pages = LmdbPageReader(file)
    monkeypatch.setattr(os, "pread", mock.Mock(side_effect=OSError(errno.EIO, os.strerror(errno.EIO))))
    with pytest.raises(DamagedStoreError, match="cannot be read"):
        next(pages.nodes(pages.main))


def test_a_page_of_zeros_is_named(file: Path) -> None:
    pages = LmdbPageReader(file)
    with file.open("r+b") as opened:
        os.pwrite(opened.fileno(), bytes(PAGE), pages.main.root * PAGE)
    with pytest.raises(DamagedStoreError) as raised:
        next(pages.nodes(pages.main))
    assert raised.value.what == f"page {pages.main.root} of {file} is not what LMDB wrote"
