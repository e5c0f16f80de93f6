"""Input is read in a thread of its own, and what goes wrong there is told."""

import os
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.cli.records.input.files import chunks_of, size_of, whole
from penstock.cli.records.input.source import ahead
from penstock.client.text.entries import InputError, InputProgress

pytestmark = pytest.mark.long


async def test_items_and_errors_arrive_in_order() -> None:
    def items() -> Iterator[int]:
        yield from range(100)
        raise KeyError("unforeseen")

    read: list[int] = []
    with pytest.raises(KeyError, match="unforeseen"):
        await _collect(items(), read)
    assert read == list(range(100))


async def _collect(items: Iterator[int], read: list[int]) -> None:
    async for item in ahead(items):
        read.append(item)  # noqa: PERF401  what came before the error counts


def test_files_and_pipes(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"\r\n\0")
    reading = InputProgress()
    assert [entry.value for entry in whole([tmp_path / "a"] * 2, b"k", reading) if entry] == [b"\r\n\0"] * 2
    assert (reading.bytes_read, size_of([tmp_path / "a"] * 2)) == (6, 6)
    os.mkfifo(tmp_path / "pipe")
    assert size_of([tmp_path / "pipe"]) is None
    with pytest.raises(InputError, match="cannot be read: No such file"):
        list(chunks_of(tmp_path / "b", reading))


def test_a_pipe_that_does_not_block_is_read_to_its_end(monkeypatch: pytest.MonkeyPatch) -> None:
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    monkeypatch.setattr("penstock.cli.records.input.files.STDIN", reader)
    later = threading.Timer(0.1, lambda: (os.write(writer, b"late"), os.close(writer)))
    later.start()
    assert list(chunks_of(None, InputProgress())) == [b"late"]
    later.join()
    os.close(reader)


def test_a_file_above_the_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.cli.records.input.files.MAX_ENTRY_BYTES", 3)
    (tmp_path / "a").write_bytes(b"1234")
    with pytest.raises(InputError, match="a is larger than 3 bytes"):
        list(whole([tmp_path / "a"], None, InputProgress()))
