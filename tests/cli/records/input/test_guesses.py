"""Input with two meanings is refused, and an option says which is meant. Ordinary files need none."""

import json
import re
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
def test_a_quote_that_swallows_rows_is_refused(read: Read, end: str) -> None:
    text = SWALLOWING.replace("\n", end)
    records, told = read(text, code=1)
    assert records == []
    assert "line 2 has a quote that makes one record of what looks like 3 rows" in told
    assert all(f"add {option}" in told for option in ("--quoting", "--no-quoting"))
    records, told = read(text, "--no-quoting")
    assert [row["says"] for row in values(records)] == ['"so it begins', "and goes on", 'to the end"', '5" pipe']
    assert told == ""
    assert len(read(text, "--quoting")[0]) == 2


@pytest.mark.parametrize("separator", ["\t", ",", ";"])
@pytest.mark.parametrize(
    ("rows", "line"),
    [
        ('1|"hi|5\n2|bar"|7\n', 2),
        ('3|"a\nb"|2\n1|"hi|5\n2|bar"|7\n', 4),
        ('3|"a|1\n4|b\n5|c"|2\n', 2),
        ('1|"a|\n2|b|\n3|c|4"\n', 2),
    ],
)
def test_stray_quotes_are_found_beside_other_rows(read: Read, rows: str, line: int, separator: str) -> None:
    assert f"line {line} has a quote that makes" in read(f"id|text|n\n{rows}".replace("|", separator), code=1)[1]


@pytest.mark.parametrize("separator", [",", ";"])
@pytest.mark.parametrize("from_line", ["1", "4"])
def test_a_space_after_the_separator_does_not_hide_stray_quotes(read: Read, separator: str, from_line: str) -> None:
    text = 'id,note\n1, hello\n2,"big\n3, small\n4, 12"\n5, x\n'.replace(",", separator)
    assert "line 3 has a quote that makes" in read(text, "--from-line", from_line, code=1)[1]
    assert [row["id"] for row in values(read(text, "--no-quoting")[0])] == list("12345")


def test_prose_that_looks_like_rows_is_read_as_advised(read: Read) -> None:
    text = 'id,address\n1,"Main St\nSpringfield, IL"\n'
    assert "if they enclose cells, add --quoting" in read(text, code=1)[1]
    assert values(read(text, "--quoting")[0]) == [{"id": "1", "address": "Main St\nSpringfield, IL"}]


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
        "Casablanca,1942",
        "alice,0,1",
        "ada,12:30,tea",
        "ada,$5.00,tea",
        "1.000e+00,2.5e-01",
        "a,.5,1E3",
        "2026-01-01,2026-01-02,2026-01-03,x",
    ],
)
def test_names_that_look_like_data_are_refused(read: Read, row: str) -> None:
    told = read(f"{row}\n", code=1)[1]
    assert "line 1 should name the columns" in told
    as_data, as_names = re.findall(r"(--[a-z-]+) ([\w,]+)", told)
    assert len(read(f"{row}\n", *as_data)[0]) == 1
    assert read(f"{row}\n", *as_names) == ([], "")


def test_a_key_shows_the_row_of_names_unless_it_looks_like_data_too(read: Read) -> None:
    assert "line 1 should name" in read("17,2026-01-02\n18,2026-01-03\n", "--key", "17", code=1)[1]
    assert values(read("id,10,20\na,b,c\n", "--key", "id")[0]) == [{"id": "a", "10": "b", "20": "c"}]


@pytest.mark.parametrize(
    "text",
    [
        "id,day,price\n17,2026-01-02,3.5\n",
        "country,2019,2020\nPeru,1,2\n",
        "country,2001,2002,total\nPeru,1,2,3\n",
        "2001,2002\n1,2\n",
        ",0,1\n0,a,b\n",
        "0,1,2,label\n5,6,7,cat\n",
        "place,1/22/20,1/23/20,1/24/20\nPeru,0,0,1\n",
        "1st,2nd try,@type,24h\na,b,c,d\n",
        'id,address,zip\n1,"Main St 1\nSpringfield, IL",7\n',
        'id,address\n2,"Elm St\nSalem"\n3,"Oak St\nSalem, OR, US"\n',
        'id,note\n1,"ends its line\n"\n',
        'id,json\n1,"{""a"":1,\n""b"":2,\n""c"":3}"\n',
        'note\n"two\nlines"\n',
    ],
)
def test_ordinary_files_need_no_option(read: Read, text: str) -> None:
    assert read(text)[1] == ""


@pytest.mark.parametrize("options", [(), ("--columns", "CUSTOMER,At", "--skip-lines", "1")])
def test_a_column_is_found_in_other_letter_case(read: Read, options: tuple[str, ...]) -> None:
    (record,) = read("CUSTOMER,At\nada,2026-01-31\n", "--key", "customer", "--timestamp-column", "at", *options)[0]
    assert (record["key"], record["timestamp_ms"]) == ("ada", 1_769_817_600_000)
    assert values([record]) == [{"CUSTOMER": "ada", "At": "2026-01-31"}]


def test_letter_case_tells_columns_apart(read: Read) -> None:
    assert read("ID,id\na,b\n", "--key", "id")[0][0]["key"] == "b"
    assert "has no column 'Id'" in read("ID,id\na,b\n", "--key", "Id", code=1)[1]


def test_rows_above_a_wanted_name_are_not_taken_for_titles(read: Read) -> None:
    text = "who,kind\nada,staff\nbob,customer\neve,staff\n"
    records, told = read(text, "--key", "customer", code=1)
    assert records == []
    assert "line 1 has no column 'customer'" in told
    assert "if line 3 names the columns, add --skip-lines 2" in told
    assert len(read(text, "--key", "customer", "--skip-lines", "2")[0]) == 1
    assert len(read("Details,,Values\ncustomer,item,n\nada,tea,1\n", "--key", "customer")[0]) == 1


def test_a_row_of_units_or_totals_is_refused(read: Read) -> None:
    text, options = "who,at,sum\n,,EUR\nada,,1\n,2026-01-31,2\n, ,3\n", ("--key", "who", "--timestamp-column", "at")
    told = read(text, *options, code=1)[1]
    assert "line 2 has neither a key nor a time" in told
    skip, send = re.findall("--[a-z-]+", told)
    assert [record["line"] for record in read(text, *options, skip)[0]] == [3, 4]
    assert [record["line"] for record in read(text, *options, send)[0]] == [2, 3, 4, 5]
    assert len(read(text, "--key", "who")[0]) == 4


@pytest.mark.parametrize(
    ("options", "line"),
    [
        ((), 4),
        (("--skip-lines", "1"), 4),
        (("--from-line", "5"), 4),
        (("--skip-lines", "2", "--columns", "id,name,city"), 4),
        (("--skip-lines", "3", "--from-line", "4"), 6),
    ],
)
def test_no_position_hides_a_row_with_other_names(read: Read, options: tuple[str, ...], line: int) -> None:
    text = "Report\nid,name,city\n1,ada,Rome\nid,city,zip\n2,Paris,75001\nid,name,zip\n3,bob,10115\n"
    records, told = read(text, "--key", "id", *options, code=1)
    assert f"line {line} may name other columns" in told
    assert all(record["line"] < line for record in records)


def test_data_that_looks_like_other_names_is_read_as_advised(read: Read) -> None:
    text = "field,type\nage,int\ntype,text\nfield,type\nday,date\n"
    assert "if it is data, add --same-columns" in read(text, code=1)[1]
    assert [row["field"] for row in values(read(text, "--same-columns")[0])] == ["age", "type", "day"]


def test_a_column_of_times_may_count_another_unit(read: Read) -> None:
    text, options = "at,n\n1769860800.2509,1\n2026-01-31,2\n", ("--timestamp-column", "at")
    assert "--epoch-unit" in read(text, *options, code=1)[1]
    records, _ = read(text, *options, "--epoch-unit", "seconds")
    assert [record["timestamp_ms"] for record in records] == [1_769_860_800_250, 1_769_817_600_000]
    assert "outside the years" in read("at,n\n1769860800000,1\n", *options, "--epoch-unit", "seconds", code=1)[1]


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


@pytest.mark.parametrize(
    ("options", "form", "code", "told"),
    [
        (("--columns", "a,a"), "csv", 2, "a name of its own"),
        (("--columns", ""), "csv", 2, "a name of its own"),
        (("--columns", "a,b", "--key", "c"), "csv", 2, "has no column 'c'"),
        (("--columns", "a,b"), "json", 2, "applies to --input csv"),
        (("--no-quoting",), "lines", 2, "applies to --input csv"),
        (("--quoting",), "json", 2, "applies to --input csv"),
        (("--same-columns",), "json", 2, "applies to --input csv"),
        (("--no-skip-totals",), "lines", 2, "applies to --input csv"),
        (("--skip-totals", "--key", "a"), "csv", 2, "needs --key and --timestamp-column"),
        (("--encoding", "binary"), "csv", 2, "csv is text, not binary"),
        (("--point", "decimal"), "csv", 2, "needs --input csv and --encode"),
        (("--point", "decimal", "--decimal-comma", "--encode"), "csv", 2, "no decimal mark"),
        (("--epoch-unit", "seconds"), "csv", 2, "needs --encode or --timestamp-column"),
        (("--local-zone", "UTC"), "csv", 2, "needs --encode"),
        (("--local-zone", "Europe/Nowhere", "--encode"), "csv", 2, "does not know"),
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
