"""Tables for people, whatever the names in them are and however narrow the terminal is."""

import io
import json
from pathlib import Path

import pytest

from penstock.cli import main
from penstock.cli.common.output import OutputTable, show, table_lines
from penstock.cli.settings import Settings

pytestmark = pytest.mark.long


def test_numbers_stand_to_the_right_and_text_to_the_left() -> None:
    table = OutputTable(("name", "number"), [("a", 1), ("表計算", None), ("bc", 100)])
    assert table_lines(table) == ["NAME    NUMBER", "a            1", "表計算       -", "bc         100"]
    assert table_lines(OutputTable(("name", "number"), [])) == ["NAME  NUMBER"]


def test_what_would_move_the_cursor_is_shown_as_an_escape() -> None:
    rows = table_lines(OutputTable(("group", "note"), [("a\x1b[2J\r\nb", "\u202ex")]))[1:]
    assert rows == [r"a\x1b[2J\r\nb  \u202ex"]


def test_a_narrow_terminal_breaks_neither_times_nor_ids(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", "20")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True, raising=False)
    row = ("2026-11-02T00:00:00.000Z", "0123456789abcdef", "joined " * 20)
    show(Settings(), {}, OutputTable(("time", "member", "detail"), [row, ("-", "-", "-")]))
    head, first, second = capsys.readouterr().out.splitlines()
    assert first.split()[:2] == list(row[:2])
    assert (len(second), second.split()) == (45, ["-", "-", "-"])
    assert head.startswith("\033[1mTIME")


def test_an_output_without_some_characters_gets_escapes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "lines").write_text("café ✓\n", encoding="utf-8")
    monkeypatch.setenv("GRPC_VERBOSITY", "ERROR")

    def written(*options: str) -> str:
        output = io.TextIOWrapper(io.BytesIO(), encoding="latin-1")
        monkeypatch.setattr("sys.stdout", output)
        monkeypatch.setattr("sys.argv", ["penstock", "produce", "t", str(tmp_path / "lines"), "--dry-run", *options])
        with pytest.raises(SystemExit, match="0"):
            main()
        output.seek(0)
        return output.read()

    assert r"café \u2713" in written()
    assert json.loads(written("--format", "json"))["first"][0]["value"] == "café ✓"
