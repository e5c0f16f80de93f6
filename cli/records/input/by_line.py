r"""Splits the input of `penstock produce` at line ends or another delimiter, and makes a record of each piece. Pure.

A line ends with \n, \r\n or \r. An "entry" is a record to publish, with its line number.
"""

from collections.abc import Callable, Iterable, Iterator

from penstock.client.text.entries import MAX_ENTRY_BYTES, InputError, InputProgress, InputRecord
from penstock.client.text.lines import JsonLineRecord, LineFormatError, LineParser, decode_json_line

LINE_ENDS = (b"\n", b"\r")


class JsonLineParser:
    """A parser of the lines that `penstock consume --format jsonl` writes."""

    has_parts = True

    def is_blank(self, line: bytes) -> bool:
        """Return whether there is nothing in a line."""
        return not line.strip()

    def parse(self, line: bytes) -> JsonLineRecord:
        """Parse a line without its newline. Raises LineFormatError."""
        return decode_json_line(line)


def entries(
    groups: Iterable[list[bytes]], parser: LineParser | JsonLineParser, progress: InputProgress, from_line: int = 1
) -> Iterator[InputRecord | None]:
    """Parse each line from `from_line` on. If lines hold more than a value, blank ones are skipped and counted.

    `groups` are the lines as they arrived together. A None after each group says that all input so far was read.
    """
    number, has_parts = 0, parser.has_parts
    absent = (None, None, None) if isinstance(parser, LineParser) else ()  # partition, timestamp and export
    for group in groups:
        for number, line in enumerate(group, number + 1):  # noqa: B020  it goes on from the group before
            if number < from_line:
                continue
            if has_parts and parser.is_blank(line):
                progress.skipped += 1
                continue
            try:
                parts = parser.parse(line)
            except LineFormatError as error:
                raise InputError(number, str(error)) from error
            yield tuple.__new__(InputRecord, (number,) + parts + absent)  # noqa: RUF005 - a third of the usual time
        yield None


def lines(chunks: Iterable[bytes]) -> Iterator[list[bytes]]:
    """Return the lines without their ends, as they arrive. The last one does not need an end."""

    def cut(block: bytes) -> list[bytes]:
        pieces = block.splitlines()
        if block.endswith(b"\n"):
            return [*pieces, b""]
        if block.endswith(b"\r"):  # perhaps the first half of \r\n
            pieces[-1] += b"\r"
        return pieces

    return _pieces(_ended(chunks), cut, LINE_ENDS)


def lines_with_ends(chunks: Iterable[bytes]) -> Iterator[list[bytes]]:
    """Return the lines with their ends, as they arrive."""

    def cut(block: bytes) -> list[bytes]:
        pieces = block.splitlines(keepends=True)
        return [*pieces, b""] if block.endswith(b"\n") else pieces

    return _pieces(chunks, cut, LINE_ENDS)


def separated(chunks: Iterable[bytes], delimiter: bytes) -> Iterator[list[bytes]]:
    """Return what stands between delimiters. The last one does not need a delimiter."""
    return _pieces(chunks, lambda block: block.split(delimiter), (delimiter,))


def _ended(chunks: Iterable[bytes]) -> Iterator[bytes]:
    r"""Complete an \r at the end of the input, which would otherwise wait for its \n."""
    last = b""
    for chunk in chunks:
        last = chunk or last
        yield chunk
    if last.endswith(b"\r"):
        yield b"\n"


def _pieces(
    chunks: Iterable[bytes], cut: Callable[[bytes], list[bytes]], ends: tuple[bytes, ...]
) -> Iterator[list[bytes]]:
    """Split the input with `cut`, whose last result is the incomplete rest. A long piece is searched only once."""
    rest = bytearray()
    piece_count = 0
    overlap = max(map(len, ends)) - 1 or 1
    for chunk in chunks:
        searched = max(0, len(rest) - overlap)
        rest += chunk
        if all(rest.find(end, searched) < 0 for end in ends):
            if len(rest) > MAX_ENTRY_BYTES:
                raise InputError(piece_count + 1, f"is longer than {MAX_ENTRY_BYTES:,} bytes, which no topic takes")
            continue
        *complete, last = cut(bytes(rest))
        rest = bytearray(last)
        piece_count += len(complete)
        yield complete
    if rest:
        yield [bytes(rest)]
