"""CSV as spreadsheets, databases and scripts write it."""

import json

import pytest

from penstock.cli.records.input.by_line import lines_with_ends
from penstock.cli.records.input.csv_rows import entries
from penstock.client.text.entries import ColumnMapping, InputError, InputProgress, InputRecord, batches

pytestmark = pytest.mark.long

CUSTOMER = ColumnMapping(("customer",))


def _read(
    text: str, columns: ColumnMapping = CUSTOMER, *, size: int = 1000, separator: str | None = None, from_line: int = 1
) -> list[InputRecord]:
    data = text.encode()
    groups = lines_with_ends(data[start : start + size] for start in range(0, len(data), size))
    return [entry for entry in entries(groups, columns, InputProgress(), separator, from_line) if entry]


@pytest.mark.parametrize("size", [1, 7, 1000])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("separator", [",", ";", "\t"])
def test_quotes_separators_and_ends_of_lines(size: int, end: str, separator: str) -> None:
    rows = [["customer", "note"], ['"ada-1"', f'"two;{end}{end}and, a\t"'], ["bob-2", '"say ""hi"""']]
    columns = ColumnMapping(("customer",), quoting=True if separator in "\t," else None)  # these lines look like rows
    read = _read(end.join(separator.join(row) for row in rows), columns, size=size)
    assert [(entry.line, entry.key) for entry in read] == [(2, b"ada-1"), (5, b"bob-2")]
    values = [json.loads(entry.value or b"") for entry in read]
    assert values[0] == {"customer": "ada-1", "note": f"two;{end}{end}and, a\t"}
    assert values[1] == {"customer": "bob-2", "note": 'say "hi"'}


def test_text_stays_as_it_is() -> None:
    (entry,) = _read("id,customer,total,a\u2028x\n9007199254740993,007,12.50, =1+1 \n")
    assert entry.value == '{"id":"9007199254740993","customer":"007","total":"12.50","a\u2028x":" =1+1 "}'.encode()


def test_a_row_is_there_as_soon_as_it_arrives() -> None:
    reading = InputProgress()
    arriving = batches(entries(iter([[b"customer\n"], [b"a\n", b"\n"], [b"b\n"]]), CUSTOMER, reading))
    assert [entry.key for entry in next(arriving)] == [b"a"]
    assert [entry.key for entry in next(arriving)] == [b"b"]
    assert reading.skipped == 1


def test_what_spreadsheets_add() -> None:
    read = _read("sep=;\r\n;;;\r\ncustomer;note,,;;\r\nada;tea;;\r\n;;;\r\n\r\nbob;;;\r\n")
    assert [(entry.line, entry.value) for entry in read] == [
        (4, b'{"customer":"ada","note,,":"tea"}'),
        (7, b'{"customer":"bob","note,,":""}'),
    ]
    assert [entry.value for entry in _read(",customer\n0,ada\n")] == [b'{"":"0","customer":"ada"}']


def test_titles_above_the_names_of_wanted_columns() -> None:
    read = _read('Orders, all of them\n\n"# by\nAda"\n customer ;note\nada;tea\n')
    assert [(entry.line, entry.value) for entry in read] == [(6, b'{"customer":"ada","note":"tea"}')]
    with pytest.raises(InputError, match="line 3 has 2 cells instead of 1;"):
        _read("Orders\n\ncustomer;note\n", ColumnMapping(), separator=";")


def test_a_tab_named_as_the_separator() -> None:
    assert [entry.key for entry in _read("sep=\t\r\ncustomer\tnote, a;b\r\nada\ttea\r\n")] == [b"ada"]


def test_spaces_after_separators() -> None:
    (entry,) = _read('customer, note\nada, "tea, green "\n')
    assert entry.value == b'{"customer":"ada","note":"tea, green "}'


def test_quotes_in_the_names_of_columns() -> None:
    (entry,) = _read('customer;"two\nlines";5" pipe\nada;b;c\n')
    assert (entry.line, entry.value) == (3, b'{"customer":"ada","two\\nlines":"b","5\\" pipe":"c"}')


def test_it_goes_on_from_a_line() -> None:
    text = 'customer,note\nada,"a\nb"\nbad\nbob,c\n'
    assert [entry.key for entry in _read(text, from_line=5)] == [b"bob"]


def test_nothing_but_a_header_and_nothing_at_all() -> None:
    assert _read("customer,note\n") == []
    assert _read("") == []


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("order;note\na;b\n", "line 1 has no column 'customer'; its columns are 'order', 'note'"),
        ('"customer\na\n' + "b\n" * 200, "line 1 begins a cell in quotes that does not end"),
        ("customer,a,a\n1,2,3\n", "line 1 has two columns 'a'"),
        ("customer,a;b\n", "line 1 can be separated by ';' and by ','"),
        ("customer,a\nada,1\nbob\n", "line 3 has 1 cells instead of 2;"),
        ("customer,a\nada,1,2\n", "line 2 has 3 cells instead of 2;"),
        ('customer,a\nada,1\nbob,"x\ny\n', "line 3 begins a cell in quotes that does not end"),
        ('customer,a\nada,"x"y\n', "line 2 is not CSV"),
    ],
)
def test_a_wrong_row_is_named(text: str, told: str) -> None:
    with pytest.raises(InputError) as error:
        _read(text)
    assert str(error.value).startswith(told)


def test_a_lost_quote_does_not_take_the_rest_of_the_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.cli.records.input.csv_rows.MAX_CELL_CHARACTERS", 100)
    with pytest.raises(InputError, match="line 2 begins a cell in quotes that does not end"):
        _read('customer\n"ada\n' + "bob\n" * 100)
