"""Output of the commands: results on standard output, in the requested format; everything else on standard error."""

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rich.cells import cell_len

from penstock.cli.common.acl_text import hint
from penstock.cli.common.terminal import has_all_characters, unguarded
from penstock.cli.settings import Format, Settings
from penstock.client import Admin, PenstockError
from penstock.protocol.printable import printable as printable
from penstock.protocol.printable import without_controls

EXIT_OK = 0
EXIT_FAILED = 1
EXIT_USAGE = 2
EXIT_UNHEALTHY = 10
"""Also for a job that is done only in part."""
EXIT_INTERRUPTED = 130
WATCH_INTERVAL_S = 2.0
_BOLD, _PLAIN = "\033[1m", "\033[0m"

type Cell = str | int | None
type Document = Mapping[str, Any]


class OutputError(Exception):
    """Standard output cannot be written, as on a full disk."""


@dataclass(frozen=True, slots=True)
class OutputTable:
    """Rows with named columns. None is shown as a dash."""

    columns: tuple[str, ...]
    rows: Sequence[Sequence[Cell]]


def say(text: str) -> None:
    """Write a line to standard error."""
    print(without_controls(text), file=sys.stderr, flush=True)


def show_json(document: Document, indent: int | None = None) -> None:
    """Write a document to standard output. Non-ASCII text is escaped unless the stream is Unicode."""
    print(json.dumps(document, indent=indent, ensure_ascii=not has_all_characters(sys.stdout)), flush=True)


def show(settings: Settings, document: Document, *parts: OutputTable | str) -> None:
    """Write a result: the document in JSON, only the tables in TSV, or tables and lines of text."""
    if settings.format is Format.JSON:
        show_json(document, indent=2 if sys.stdout.isatty() else None)
    elif settings.format is Format.TSV:
        for table in [part for part in parts if isinstance(part, OutputTable)]:
            for row in (table.columns, *table.rows):
                print("\t".join(escaped(_text(cell, "")) for cell in row))
    else:
        _show_text(parts)
    sys.stdout.flush()


def _show_text(parts: Sequence[OutputTable | str]) -> None:
    for part in parts:
        if isinstance(part, str):
            print(without_controls(part))  # also in a pipe: this format is for people
            continue
        header, *rows = table_lines(part)
        print(f"{_BOLD}{header}{_PLAIN}" if sys.stdout.isatty() else header, file=unguarded(sys.stdout))
        for row in rows:
            print(row)


def table_lines(table: OutputTable) -> list[str]:
    """Return the aligned lines of a table. Cells are never wrapped: a narrow terminal wraps the whole line."""
    columns = []
    for index, name in enumerate(table.columns):
        cells = [row[index] for row in table.rows]
        texts = [name.upper(), *(printable(_text(cell, "-")) for cell in cells)]
        width = max(map(cell_len, texts))
        present = [cell for cell in cells if cell is not None]
        is_number = bool(present) and all(isinstance(cell, int) for cell in present)
        columns.append([_padded(text, width, to_the_right=is_number) for text in texts])
    return ["  ".join(line).rstrip() for line in zip(*columns, strict=True)]


def _padded(text: str, width: int, *, to_the_right: bool) -> str:
    padding = " " * (width - cell_len(text))
    return padding + text if to_the_right else text + padding


def _text(cell: Cell, absent: str) -> str:
    return absent if cell is None else str(cell)


def escaped(text: str) -> str:
    r"""Escape a TSV cell: backslash, tab, newline and carriage return as \\ \t \n \r."""
    return text.replace("\\", "\\\\").replace("\t", "\\t").replace("\n", "\\n").replace("\r", "\\r")


def error_document(error: PenstockError) -> dict[str, Any]:
    """Return an error as a JSON object."""
    return {"reason": error.reason.name, "message": error.message, "metadata": error.metadata}


def report(error: PenstockError, *, as_json: bool) -> None:
    """Write an error: as JSON to standard output, or as text to standard error."""
    if as_json:
        show_json({"error": error_document(error)})
    else:
        say(f"penstock: {error}")
        if (command := hint(error)) is not None:
            say(f"an administrator can allow it: {command}")


def ask(settings: Settings, once: Callable[[Admin], Awaitable[int]]) -> int:
    """Run a command's body, `once`, with an admin client; with --watch, run it repeatedly. Returns its exit code."""

    async def run() -> int:
        async with settings.admin() as admin:
            await settings.check_identity(admin)
            return await (repeat(settings, admin, once) if settings.watch else once(admin))

    try:
        return asyncio.run(run())
    except KeyboardInterrupt:
        if settings.watch:
            return EXIT_OK
        raise


async def repeat[AnyAdmin: Admin](
    settings: Settings, admin: AnyAdmin, once: Callable[[AnyAdmin], Awaitable[int]]
) -> int:
    """Repeat `once` as --watch asks, until the task is cancelled."""
    while True:
        if sys.stdout.isatty():
            print("\033[H\033[2J", end="", file=unguarded(sys.stdout))
        try:
            await once(admin)
        except PenstockError as error:
            report(error, as_json=settings.is_json)
        await asyncio.sleep(WATCH_INTERVAL_S)
