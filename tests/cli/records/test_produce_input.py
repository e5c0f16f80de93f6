"""`penstock produce` with files as people have them."""

import base64
import codecs
import gzip
import json
from pathlib import Path
from typing import Any

import pytest

from penstock.cli import run
from penstock.client import Record
from penstock.client.text.lines import encode_json_line
from tests.commands import run_command

pytestmark = pytest.mark.long

KEYED = ("--property", "parse.key=true", "--property", "key.separator=,")
ROWS = "customer,order,item\r\nada-1,A1,tea\r\nbob-2,A2,kettle\r\n"


class Trial:
    """Runs `penstock produce t FILE --dry-run`."""

    def __init__(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.file = folder / "input"
        self._capsys = capsys

    def __call__(self, data: bytes, *options: str, code: int = 0) -> dict[str, Any]:
        self.file.write_bytes(data)
        command = "produce", "t", self.file, "--dry-run", "--format", "json", *options
        return run_command(self._capsys, *command, code=code).json


@pytest.fixture
def trial(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Trial:
    return Trial(tmp_path, capsys)


@pytest.mark.parametrize(
    "data", [codecs.BOM_UTF8 + ROWS.encode(), codecs.BOM_UTF16_LE + ROWS.encode("utf-16-le"), ROWS.encode()]
)
def test_keyed_lines_as_spreadsheets_save_them(trial: Trial, data: bytes) -> None:
    shown = trial(data, *KEYED)
    assert [(record["key"], record["value"]) for record in shown["first"]] == [
        ("customer", "order,item"),
        ("ada-1", "A1,tea"),
        ("bob-2", "A2,kettle"),
    ]


def test_blank_lines_and_old_ends_of_lines(trial: Trial) -> None:
    shown = trial(b"ada-1,A1,tea\n\nbob-2,A2,kettle\n  \n\n", *KEYED)
    assert (shown["records"], shown["skipped_blank"]) == (2, 3)
    assert [record["key"] for record in trial(b"ada-1,tea\rbob-2,kettle\r", *KEYED)["first"]] == ["ada-1", "bob-2"]


def test_bytes_that_are_no_text(trial: Trial) -> None:
    data = bytes(range(256)).replace(b"\n", b"").replace(b"\r", b"")
    assert "value_base64" in trial(data[1:] + b"\n")["first"][0]
    assert "--encoding binary" in trial(data + b"\n", code=1)["error"]["message"]
    marked = codecs.BOM_UTF16_LE + data
    assert base64.b64decode(trial(marked + b"\n", "--encoding", "binary")["first"][0]["value_base64"]) == marked
    error = trial(b"ada,1\n\xff\xfe\x01,2\n", *KEYED, code=1)["error"]
    assert error["message"].startswith(r"line 2 has the key '\xff\xfe\x01', which is not UTF-8")
    assert [record["key"] for record in trial(b"zo\xeb,1\n", *KEYED, "--encoding", "cp1252")["first"]] == ["zoë"]


def test_binary_lines_keep_carriage_returns(trial: Trial) -> None:
    assert [record["value"] for record in trial(b"a\r\nb\rc\n", "--encoding", "binary")["first"]] == ["a\r", "b\rc"]


def test_a_time_in_no_calendar_is_shown(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "lines").write_bytes(b'{"value": "a", "timestamp_ms": 1769860800000000}')
    assert run(["produce", "t", str(tmp_path / "lines"), "--dry-run", "--input", "penstock"]) == 0
    assert "1769860800000000" in capsys.readouterr().out


def test_whole_files_are_records_exact_to_the_byte(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    texts = ["\ufeffa\r\n\n", "", "\0b"]
    for number, text in enumerate(texts):
        (tmp_path / str(number)).write_bytes(text.encode())
    paths = [str(tmp_path / str(number)) for number in range(3)]
    assert run(["produce", "--topic", "t", "--whole-file", *paths, "--dry-run", "--format", "json", "--key", "k"]) == 0
    first = json.loads(capsys.readouterr().out)["first"]
    assert [(record["key"], record["value"]) for record in first] == [("k", text) for text in texts]


def test_another_delimiter_and_a_line_to_go_on_from(trial: Trial) -> None:
    shown = trial(b"a\nb\0c\0", "--delimiter", r"\0", "--partition", "3")
    assert [(record["value"], record["partition"]) for record in shown["first"]] == [("a\nb", 3), ("c", 3)]
    assert [record["line"] for record in trial(b"a\nb\nc\n", "--from-line", "2")["first"]] == [2, 3]


@pytest.mark.parametrize("form", ["csv", "auto"])
def test_rows_with_a_key_and_an_encoding(trial: Trial, form: str) -> None:
    data = "customer;item\nzoë-1;café crème\n".encode("cp1252")
    error = trial(data, "--input", form, "--key", "customer", code=1)["error"]["message"]
    assert error.startswith("line 2 is not UTF-8")
    assert "--encoding cp1252" in error
    (record,) = trial(data, "--input", form, "--key", "customer", "--key", "item", "--encoding", "cp1252")["first"]
    assert (record["key"], record["value"]) == ('["zoë-1","café crème"]', '{"customer":"zoë-1","item":"café crème"}')
    assert "utf-16-le" in trial("customer;item\n".encode("utf-16-le"), "--input", form, code=1)["error"]["message"]


def test_a_text_in_a_column_that_means_null(trial: Trial) -> None:
    options = ("--key", "k", "--property", "null.marker=NULL")
    table = b"k,v\nNULL,\na,NULL\n"
    shown = trial(table, "--input", "csv", *options, "--value-column", "v")["first"]
    assert [(record["key"], record["value"]) for record in shown] == [(None, ""), ("a", None)]
    shown = trial(table, "--input", "csv", *options)["first"]
    assert [(record["key"], record["value"]) for record in shown] == [
        (None, '{"k":"NULL","v":""}'),
        ("a", '{"k":"a","v":"NULL"}'),
    ]


@pytest.mark.parametrize("form", ["json", "auto"])
def test_objects_with_all_columns(trial: Trial, form: str) -> None:
    data = b'[{"id": 1.50, "at": "2026-01-31", "part": 2}]'
    columns = ("--key", "id", "--partition-column", "part", "--timestamp-column", "at", "--header-column", "id")
    (record,) = trial(data, "--input", form, *columns)["first"]
    assert record == {
        "line": 1,
        "partition": 2,
        "timestamp_ms": 1_769_817_600_000,
        "headers": [{"name": "id", "value": "1.50"}],
        "key": "1.50",
        "value": '{"id": 1.50, "at": "2026-01-31", "part": 2}',
    }


def test_a_trial_for_people(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "lines").write_bytes(b"ada,1\n" * 11 + b"\nbob\n")
    assert run(["produce", "t", str(tmp_path / "lines"), "--dry-run", *KEYED]) == 1
    out, err = capsys.readouterr()
    assert [line.split() for line in out.splitlines()[-2:]] == [[str(n), "-", "-", "-", "ada", "1"] for n in (9, 10)]
    assert err.startswith(
        "penstock: line 13 has no key separator ','\n11 records before it would be sent, 1 blank line"
    )


def test_it_goes_on_from_a_record(trial: Trial) -> None:
    data = b'[{"a":1},{"a":2},{"a":3}]'
    assert [record["value"] for record in trial(data, "--input", "json", "--from-record", "3")["first"]] == ['{"a":3}']


def test_records_that_consume_wrote(trial: Trial) -> None:
    headers = (("trace", None), ("a", b"\0"))
    record = Record("orders", 2, 7, 1_769_817_600_000, b"\xff", None, headers, 1)
    shown = trial(encode_json_line(record) + b"\n" + encode_json_line(record), "--input", "penstock")
    assert (shown["records"], shown["skipped_blank"]) == (2, 1)
    assert shown["first"][0] == {
        "line": 1,
        "partition": 2,
        "timestamp_ms": 1_769_817_600_000,
        "headers": [{"name": "trace", "value": None}, {"name": "a", "value": "\0"}],
        "key_base64": "/w==",
        "value": None,
    }
    assert trial(encode_json_line(record), "--input", "penstock", "--partition", "5")["first"][0]["partition"] == 5
    assert trial(b'{"key": "a"}', "--input", "penstock", code=1)["error"]["message"].startswith("line 1 has no value")


def test_a_form_that_cannot_be_found(trial: Trial) -> None:
    assert "--input lines" in trial(b"some words\nand more\n", "--input", "auto", code=1)["error"]["message"]
    assert trial(b"", "--input", "auto")["records"] == 0
    assert trial(b"word\nb\n", "--input", "csv")["first"][0]["value"] == '{"word":"b"}'


@pytest.mark.parametrize(
    ("options", "told"),
    [
        (["--input", "csv", "--property", "parse.key=true"], "--key names the column"),
        (["--input", "csv", "--property", "null.marker=NULL"], "null.marker"),
        (["--whole-file", "--key", "k", "--property", "null.marker=NULL"], "null.marker"),
        (["--input", "csv", "--delimiter", "::"], "one character"),
        (["--input", "json", "--delimiter", ","], "--input json"),
        (["--input", "penstock", "--key", "a"], "each record has its own"),
        (["--input", "csv", "--whole-file"], "--whole-file"),
        (["--partition-column", "a"], "--input csv"),
        (["orders.csv", "--key", "customer"], "is 'customer' a column?"),
        (["nowhere.csv"], "nowhere.csv: No such file"),
        (["a", "b"], "--whole-file"),
        (["--whole-file", "--from-line", "2"], "--from-line"),
        (["--whole-file", "--encoding", "cp1252"], "--encoding"),
        (["--delimiter", ""], "must not be empty"),
        (["--encoding", "cp9999"], "cp9999"),
    ],
)
def test_options_that_cannot_work_are_refused(
    options: list[str], told: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["produce", "t", *options, "--format", "json"]) == 2
    assert told in json.loads(capsys.readouterr().out)["error"]["message"]


@pytest.mark.parametrize("separator", [",", ";", "\t"])
@pytest.mark.parametrize("title", ["Orders\n", "Orders\nof today\n\n", "Orders{0}\n", "Orders\nShop{0}A{0}B\n"])
def test_a_title_is_named_with_the_way_to_leave_it_out(trial: Trial, title: str, separator: str) -> None:
    data = (title + "who{0}what\nida{0}tea\n").format(separator).encode()
    lines = str(title.count("\n"))
    refused = trial(data, "--input", "csv", code=1)
    assert refused["records"] == 0
    assert f"names the columns, add --skip-lines {lines}." in refused["error"]["message"]
    is_like_a_row = "Shop" in title
    if is_like_a_row:
        assert f"--skip-lines {lines}" in trial(data, "--input", "csv", "--key", "who", code=1)["error"]["message"]
    for options in (("--skip-lines", lines), ("--key", "who", *("--skip-lines", lines) * is_like_a_row)):
        assert [one["value"] for one in trial(data, "--input", "csv", *options)["first"]] == [
            '{"who":"ida","what":"tea"}'
        ]


@pytest.mark.parametrize("title", ["Orders, new; all", '"Orders" of today', "Orders, all, new, paid"])
def test_a_title_that_has_separators_or_is_no_csv(trial: Trial, title: str) -> None:
    data = f"{title}\nwho;what;n\nida;tea;1\n".encode()
    assert "--skip-lines" in trial(data, "--input", "csv", code=1)["error"]["message"]
    for options in (("--skip-lines", "1"), ("--key", "who")):
        assert trial(data, "--input", "csv", *options)["first"][0]["value"] == '{"who":"ida","what":"tea","n":"1"}'


@pytest.mark.parametrize("separator", ["|", ":", "^"])
def test_an_unusual_separator_is_named(trial: Trial, separator: str) -> None:
    data = f"who{separator}what\nida{separator}tea\n".encode()
    assert f"if {separator!r} separates the cells" in trial(data, "--input", "csv", code=1)["error"]["message"]


@pytest.mark.parametrize("options", [(), ("--key", "note")])
def test_one_column_that_holds_a_separator_needs_an_option(trial: Trial, options: tuple[str, ...]) -> None:
    data = b"note\na;b\nc;d\n"
    assert trial(data, "--input", "csv", *options, code=1)["error"]["message"].endswith("add --skip-lines 0")
    for said in (("--skip-lines", "0"), ("--delimiter", ",")):
        assert trial(data, "--input", "csv", *options, *said)["first"][1]["value"] == '{"note":"c;d"}'


def test_one_column_with_a_separator_here_and_there(trial: Trial) -> None:
    assert trial(b"note\ntea; green\nmilk\n\nsalt|pepper\n", "--input", "csv")["records"] == 3


def test_compressed_input_is_unpacked_unless_its_bytes_are_wanted(trial: Trial) -> None:
    data = gzip.compress(ROWS.encode("utf-16"), mtime=0)
    assert [one["value"] for one in trial(data)["first"]] == ROWS.splitlines()
    assert trial(data, "--input", "auto", "--key", "customer")["first"][1]["key"] == "bob-2"
    for options in (("--whole-file",), ("--encoding", "binary", "--delimiter", "END")):
        assert base64.b64decode(trial(data, *options)["first"][0]["value_base64"]) == data
    assert "has zero bytes" in trial(data, "--delimiter", "END", code=1)["error"]["message"]


def test_lines_in_utf_16_without_a_mark_are_not_cut_within_characters(trial: Trial) -> None:
    assert "add --encoding utf-16-le" in trial(ROWS.encode("utf-16-le"), code=1)["error"]["message"]
    assert trial(b"a\0b\0c\0d\0", "--delimiter", r"\0")["records"] == 4


def test_one_column_is_no_title_for_lines_within_a_cell_or_far_below(trial: Trial) -> None:
    assert trial(b'note\n"Dear Ida,\nthanks, and bye,\nyours, Bo"\n', "--input", "csv")["records"] == 1
    assert trial(b"note\n" + b"a\n" * 38 + b"b;c\n" * 2 + b"a\n" * 60, "--input", "csv")["records"] == 100
    below_a_title = b'Orders\nwho;what\nida;"tea\nand\nmilk"\n'
    assert "--skip-lines 1" in trial(below_a_title, "--input", "csv", code=1)["error"]["message"]


@pytest.mark.parametrize(
    ("rows", "separator"),
    [
        *((f"who{one}what\nida{one}tea\n", one) for one in ":^~\uff0c\uff1b"),
        ("who;what\nida;tea\nTotal\nEnd\n", ";"),
        ("09:30\n10:30\n", None),
        ("http://a\nhttp://b\n", None),
    ],
)
def test_a_title_above_rare_separators_or_with_a_footer_is_refused(
    trial: Trial, rows: str, separator: str | None
) -> None:
    shown = trial(f"Orders\n{rows}".encode(), "--input", "csv", code=1 if separator else 0)
    assert shown["records"] == (0 if separator else 2)
    assert not separator or "if line 2 names the columns, add --skip-lines 1" in shown["error"]["message"]
