"""`penstock consume --output`: writes a range of a topic into a Parquet file. Loaded only for that option."""

import asyncio
import signal
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import typer

from penstock.cli.common.output import EXIT_INTERRUPTED, EXIT_OK, EXIT_UNHEALTHY, OutputError, report, say, show
from penstock.cli.settings import Format, Settings
from penstock.client.consumer.open_transactions import OpenTransactionError
from penstock.client.errors import InvalidRequestError
from penstock.client.schemas.codec import MissingLibraryError
from penstock.client.tables.options import TableOptions
from penstock.client.tables.reading import TablePiece, read_pieces, with_source
from penstock.client.tables.scan import OvertakenError
lazy from penstock.client.tables.parquet import write_parquet


def to_parquet(settings: Settings, topic: str, path: Path, options: TableOptions, max_records: int | None) -> int:
    """Write the file, say what is in it, and return the exit code. After an error or a signal nothing is written."""
    if path.suffix.lower() != ".parquet" or path.is_dir():
        raise typer.BadParameter("must be a file whose name ends in .parquet", param_hint="--output")
    if settings.format not in {None, Format.TABLE, Format.JSON}:
        raise typer.BadParameter(f"--format {settings.format} cannot be used with --output")
    timeout_ms = None if settings.timeout is None else int(settings.timeout * 1000)
    options = {**options, "request_timeout_ms": timeout_ms, "address_map": settings.addresses}
    try:
        pieces = read_pieces(settings.servers(), topic, **options)
    except InvalidRequestError as error:
        raise typer.BadParameter(error.message, param_hint="--column") from error
    except MissingLibraryError as error:
        raise OutputError(str(error)) from error
    asyncio.run(settings.check_cluster())
    counts = {"records": 0, "undecoded": 0}
    previous_handlers = {one: signal.signal(one, signal.default_int_handler) for one in _ending_signals()}
    try:
        with closing(pieces):
            write_parquet(_counted(pieces, counts, max_records), path)
    except KeyboardInterrupt:
        say(f"penstock: stopped: {path} was not written")
        return EXIT_INTERRUPTED
    except (OpenTransactionError, OvertakenError) as error:
        report(error, as_json=settings.is_json)
        say(f"penstock: {path} was not written")
        return EXIT_UNHEALTHY
    except OSError as error:
        raise OutputError(f"{path} cannot be written: {error.strerror or error}") from error
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)
    text = f"wrote {counts['records']:,} records to {path}; {counts['undecoded']:,} could not be decoded"
    show(settings, {"file": str(path), **counts}, text)
    return EXIT_OK


def _ending_signals() -> list[signal.Signals]:
    """Return the signals that would end the process before it has removed its temporary files."""
    numbers = (getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name))
    return [one for one in numbers if signal.getsignal(one) is not signal.SIG_IGN]


def _counted(pieces: Iterable[TablePiece], counts: dict[str, int], max_records: int | None) -> Iterator[Any]:
    """Yield the tables of the pieces, up to `max_records` rows, and count their rows."""
    for piece in pieces:
        table = piece.table if max_records is None else piece.table[: max_records - counts["records"]]
        counts["records"] += len(table)
        counts["undecoded"] += len(table) - table["_error"].null_count
        yield with_source(piece)._replace(table=table)
        if counts["records"] == max_records:
            return
