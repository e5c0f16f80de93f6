"""What reaches a real terminal, and a pipe, when others have chosen the text."""

import json
import os
import pty
import sys
import tty
from collections.abc import Callable

import pytest

from penstock import cli
from penstock.cli.common.output import OutputTable, say, show
from penstock.cli.records.printing import RecordPrinter
from penstock.cli.settings import Format, Settings
from penstock.client import Record
from penstock.client.text.formatters import BytesEncoding, json_formatter, tsv_formatter, value_formatter

pytestmark = pytest.mark.long

ODD = "a\x1b]0;b\x07\r\x9b\x7f\u202ez"
SHOWN = rb"a\u001b]0;b\u0007\u000d\u009b\u007f\u202ez"
RECORD = Record("orders", 1, 7, 0, b"k", b"v", (), 3)
Written = Callable[..., bytes]


@pytest.fixture
def written(monkeypatch: pytest.MonkeyPatch) -> Written:
    """Run the program with a command that does this. Return what arrives at the other end of its output."""
    monkeypatch.setenv("GRPC_VERBOSITY", "ERROR")

    def run(command: Callable[[], object], *, on_terminal: bool = True) -> bytes:
        reader, writer = pty.openpty() if on_terminal else os.pipe()
        if on_terminal:
            tty.setraw(writer)
        with open(writer, "w", encoding="utf-8") as stream, monkeypatch.context() as patch:
            patch.setattr("sys.stdout", stream)
            patch.setattr("sys.stderr", stream)
            patch.setattr(cli, "run", lambda _: command())
            with pytest.raises(SystemExit):
                cli.main()
            stream.write("\0")
            stream.flush()
            with open(reader, "rb") as other_end:
                return b"".join(iter(lambda: other_end.read(1), b"\0"))

    return run


def _controls(output: bytes) -> set[str]:
    return {one for one in output.decode() if not one.isprintable()} - {"\t", "\n"}


@pytest.mark.parametrize("chosen", [Format.TABLE, Format.JSON, Format.TSV])
def test_no_format_passes_control_characters_to_a_terminal(written: Written, chosen: Format) -> None:
    output = written(lambda: show(Settings(format=chosen), {"name": ODD}, ODD, OutputTable(("name",), [(ODD,)])))
    assert b"]0;b" in output
    assert not _controls(output.replace(b"\x1b[1mNAME\x1b[0m", b""))
    assert (b"\x1b[1mNAME" in output) == (chosen is Format.TABLE), "the program's own codes arrive"
    if chosen is Format.JSON:
        assert json.loads(output) == {"name": ODD}


def test_whatever_else_a_command_writes_is_escaped_too(written: Written) -> None:
    assert (
        written(lambda: [sys.stdout.write(ODD + "\t表\r\n"), sys.stderr.write(ODD)])
        == SHOWN + "\t表\r\n".encode() + SHOWN
    )


@pytest.mark.parametrize(
    "form",
    [value_formatter([], BytesEncoding.RAW), tsv_formatter(BytesEncoding.RAW), json_formatter(BytesEncoding.RAW)],
)
def test_records_are_escaped_on_a_terminal_and_unchanged_in_a_pipe(written: Written, form: Callable) -> None:
    records = [RECORD._replace(value=value) for value in (ODD.encode(), b"\x9b\xff")]
    assert not _controls(written(lambda: RecordPrinter(form).records(records)))
    assert written(lambda: RecordPrinter(form).records(records), on_terminal=False) == b"".join(map(form, records))


def test_text_for_people_is_escaped_also_in_a_pipe(written: Written) -> None:
    assert written(lambda: [show(Settings(), {}, ODD), say(ODD)], on_terminal=False) == (SHOWN + b"\n") * 2
