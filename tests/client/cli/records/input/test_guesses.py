"""What the reader of the input guesses is told, and an option says it instead. Ordinary files get no note."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.commands import run_command

pytestmark = pytest.mark.long

Read = Callable[..., tuple[list[Any], str]]
SWALLOWING = 'id\tsays\n1\t"so it begins\n2\tand goes on\n3\tto the end"\n4\t5" pipe\n'


@pytest.fixture
def read(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Read:
    """Return the records of a dry run, and what it says."""

    def dry_run(text: str, *options: str, form: str = "csv", code: int = 0) -> tuple[list[Any], str]:
        (tmp_path / "in").write_bytes(text.encode())
        command = ["produce", "t", str(tmp_path / "in"), "--dry-run", "--format", "json", "--input", form, *options]
        _, out, err = run_command(capsys, *command, code=code)
        return json.loads(out or "{}").get("first", []), " ".join((err + out * bool(code)).split())

    return dry_run


def values(records: list[Any]) -> list[Any]:
    return [json.loads(record["value"]) for record in records]


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_a_quote_that_swallows_rows_is_told(read: Read, end: str) -> None:
    records, told = read(SWALLOWING.replace("\n", end))
    assert len(records) == 2
    assert "a quote in line 2 makes one record of what looks like 3 rows" in told
    records, told = read(SWALLOWING.replace("\n", end), "--no-quoting")
    assert [row["says"] for row in values(records)] == ['"so it begins', "and goes on", 'to the end"', '5" pipe']
    assert told == ""


@pytest.mark.parametrize("other", ['3\t"a\t1\n4\tb\n5\tc"\t2\n', '3\t"a\nb"\t2\n'])
def test_another_quote_with_a_short_row_does_not_hide_the_note(read: Read, other: str) -> None:
    head, joined = "id\ttext\tn\n", '1\t"hi\t5\n2\tbar"\t7\n'
    assert "a quote in line 2 makes one record" in read(head + joined + other)[1]
    assert "makes one record" in read(head + other + joined)[1]


def test_a_short_row_among_the_swallowed_ones_does_not_hide_the_note(read: Read) -> None:
    assert "looks like 3 rows" in read('id\ttext\tn\n3\t"a\t1\n4\tb\n5\tc"\t2\n')[1]


@pytest.mark.parametrize("cell", ['"open', '"a" b'])
def test_an_error_of_quotes_names_the_option(read: Read, cell: str) -> None:
    assert "--no-quoting" in read(f"id\tsays\n1\t{cell}\n", code=1)[1]
    assert values(read(f"id\tsays\n1\t{cell}\n", "--no-quoting")[0]) == [{"id": "1", "says": cell}]


@pytest.mark.parametrize(
    "row",
    [
        "17,2026-01-02,3.5",
        "ada;31.01.2026;tea",
        "0\tada\ttea",
        "ada,ada@example.com,x",
        "a,-1.5,b",
        "1,2,3",
        "0,1,alice",
        "2001,alice,berlin",
        "alice,2001,berlin",
        "1.000e+00,2.5e-01",
        "a,.5,1E3",
        "2026-01-01,2026-01-02,2026-01-03,x",
    ],
)
def test_names_that_look_like_data_are_told(read: Read, row: str) -> None:
    told = read(f"{row}\n")[1]
    assert "line 1 was read as names" in told
    assert "--columns" in told
    assert read(f"{row}\n", "--skip-lines", "0") == ([], "")


def test_names_that_look_like_data_are_told_with_a_key_too(read: Read) -> None:
    assert "line 1 was read as names" in read("17,2026-01-02\n18,2026-01-03\n", "--key", "17")[1]


@pytest.mark.parametrize(
    "text",
    [
        "id,day,price\n17,2026-01-02,3.5\n",
        "country,2019,2020\nPeru,1,2\n",
        "country,2001,2002,total\nPeru,1,2,3\n",
        "country,2020\nPeru,1\n",
        "2001,2002\n1,2\n",
        ",0,1\n0,a,b\n",
        "0,1,2,label\n5,6,7,cat\n",
        "place,1/22/20,1/23/20,1/24/20\nPeru,0,0,1\n",
        "1st,2nd try,@type,24h\na,b,c,d\n",
        'id,address,zip\n1,"Main St 1\nSpringfield, IL",7\n',
        'id,address\n1,"Main St\nSpringfield, IL"\n2,"Elm St\nSalem"\n3,"Oak St\nSalem, OR, US"\n',
        'id,note\n1,"ends its line\n"\n',
        'note\n"two\nlines"\n',
    ],
)
def test_ordinary_files_get_no_note(read: Read, text: str) -> None:
    assert read(text)[1] == ""


def test_each_kind_of_note_is_told(read: Read) -> None:
    told = read('7\tb\n1\t"x\n2\ty"\n7\tb\n')[1]
    assert [part in told for part in ("read as names", "a quote in line 2", "repeats the names")] == [True] * 3


@pytest.mark.parametrize("form", ["csv", "auto"])
def test_given_names_make_the_first_row_a_record(read: Read, form: str) -> None:
    text = "Sales\n\n17;2026-01-02;3,5\n18;2026-01-03;4\n"
    records, told = read(text, "--columns", "id, day,price", "--key", "id", "--skip-lines", "1", form=form)
    assert [(record["line"], record["key"]) for record in records] == [(3, "17"), (4, "18")]
    assert (values(records)[0], told) == ({"id": "17", "day": "2026-01-02", "price": "3,5"}, "")
    assert read("", "--columns", "a") == ([], "")


@pytest.mark.parametrize(
    ("text", "names", "rows"),
    [
        ("sep=;\r\n1,5;2\r\n3;4\r\n", "p,q", [["1,5", "2"], ["3", "4"]]),
        ("sep=|\n", "p,q", []),
        ("1\tSmith, John, Jr\n", "id,name", [["1", "Smith, John, Jr"]]),
        ("1;a, b, c;;\n", "id,name", [["1", "a, b, c"]]),
        ('Hello, world\na;b\tc\n"d, e"\nf\ng\n', "x", [["Hello, world"], ["a;b\tc"], ["d, e"], ["f"], ["g"]]),
    ],
)
def test_given_names_get_the_separator_that_fits_them(read: Read, text: str, names: str, rows: list[Any]) -> None:
    records, told = read(text, "--columns", names)
    assert ([list(row.values()) for row in values(records)], told) == (rows, "")


def test_one_given_name_for_rows_of_several_cells_is_told(read: Read) -> None:
    assert "2 of 2 rows hold ','" in read("1,2\n3,4\n", "--columns", "x")[1]


@pytest.mark.parametrize(
    ("options", "form", "code", "told"),
    [
        (("--columns", "a,a"), "csv", 2, "a name of its own"),
        (("--columns", ""), "csv", 2, "a name of its own"),
        (("--columns", "a,b", "--key", "c"), "csv", 2, "has no column 'c'"),
        (("--columns", "a,b"), "json", 2, "applies to --input csv"),
        (("--no-quoting",), "lines", 2, "applies to --input csv"),
        (("--columns", "a,b,c"), "csv", 1, "line 1 has 2 cells instead of 3"),
        ((), "csv", 1, "name the columns with --columns"),
    ],
)
def test_wrong_names_are_refused(read: Read, options: tuple[str, ...], form: str, code: int, told: str) -> None:
    assert told in read("1,1\n", *options, form=form, code=code)[1]


def test_an_object_or_array_can_be_the_value_and_keeps_its_digits(read: Read) -> None:
    inner = '{"n":1.50,"big":12345678901234567890e3,"s":"7","l":[true,null,{"é":"\\""}]}'
    text = f'{{"id": 1, "v": {inner}}}\n{{"id": 2, "v": [ 1, 2 ]}}\n{{"id": 3, "v": "text"}}'
    records, _ = read(text, "--value-column", "v", "--key", "id", form="json")
    assert [(one["key"], one["value"]) for one in records] == [("1", inner), ("2", "[1,2]"), ("3", "text")]
    assert "more than one value in 'v'" in read(text, "--key", "v", form="json", code=1)[1]
    deep = '{"v":' * 700 + "1" + "}" * 700
    assert "too many values" in read(deep, "--value-column", "v", form="json", code=1)[1]


def test_ignore_error_reads_lines_as_kafkas_console_producer_does(read: Read) -> None:
    options = [
        part for name in ("parse.key", "parse.headers", "ignore.error") for part in ("--property", f"{name}=true")
    ]
    records, _ = read("h:1,flag\tk\tv\nh:1\tv\nv\n", *options, form="lines")
    one, flag = {"name": "h", "value": "1"}, {"name": "flag", "value": None}
    assert [(record["headers"], record["key"], record["value"]) for record in records] == [
        ([one, flag], "k", "v"),
        ([one], None, "v"),
        ([], None, "v"),
    ]
