"""Files that were joined, as by `cat *.csv`: what each has at its top is no data."""

import gzip
from pathlib import Path

import pytest

from penstock.cli.records.input.source import InputFormat, InputSource
from penstock.cli.records.input.text import as_utf8
from penstock.client.text.entries import ColumnMapping, InputError, InputProgress
from penstock.client.text.lines import LineParser

pytestmark = pytest.mark.long


def _read(folder: Path, data: bytes, form: InputFormat, **options: int) -> tuple[list[tuple], int]:
    """Return the keys and values, and the number of rows that repeat the names."""
    (file := folder / "joined").write_bytes(data)
    is_lines, progress = form is InputFormat.LINES, InputProgress()
    parser, columns = LineParser(b":" if is_lines else None), ColumnMapping(() if is_lines else ["who"])
    source = InputSource([file], parser, columns, form, **options)
    return [(one.key, one.value) for one in source.entries(progress) if one], progress.repeated_headers


@pytest.mark.parametrize("codec", ["utf-8-sig", "utf-16"])
def test_a_later_mark_is_no_part_of_a_key(tmp_path: Path, codec: str) -> None:
    joined = "ida:tea\r\n".encode(codec) + "ida:cake\r\n".encode(codec)
    assert _read(tmp_path, joined, InputFormat.LINES) == ([(b"ida", b"tea"), (b"ida", b"cake")], 0)


def test_a_later_mark_in_json(tmp_path: Path) -> None:
    joined = b'{"who":"ida"}\n' + '{"who":"bob"}\n'.encode("utf-8-sig")
    assert _read(tmp_path, joined, InputFormat.JSON)[0] == [(b"ida", b'{"who":"ida"}'), (b"bob", b'{"who":"bob"}')]


@pytest.mark.parametrize("size", [1, 2, 3, 5, 100])
def test_only_marks_at_the_beginning_of_lines_go(size: int) -> None:
    data = "\ufeffa\n\ufeffb\ufeff\r\ufeff\ufeffc\n\uff21\n".encode()
    chunks = [data[at : at + size] for at in range(0, len(data), size)]
    assert b"".join(as_utf8(chunks, None, must_be_text=False)) == "a\nb\ufeff\rc\n\uff21\n".encode()


def test_bytes_that_are_not_known_to_be_text_stay() -> None:
    data = "a\n\ufeffb\n".encode()
    assert b"".join(as_utf8([data], None, must_be_text=False)) == data


@pytest.mark.parametrize("codec", ["utf-8", "utf-8-sig"])
def test_the_names_of_the_columns_are_no_record(tmp_path: Path, codec: str) -> None:
    files = [f'"who", what\n{who}, tea\n'.encode(codec) for who in ("ida", "who", "bob")]
    records, repeated = _read(tmp_path, b"".join(map(gzip.compress, files)), InputFormat.CSV)
    assert [key for key, _ in records] == [b"ida", b"who", b"bob"]
    assert repeated == 2


def test_a_single_column_may_hold_its_name(tmp_path: Path) -> None:
    assert _read(tmp_path, b"who\nwho\n", InputFormat.CSV) == ([(b"who", b'{"who":"who"}')], 0)


@pytest.mark.parametrize("names", [b"amount,who", b"Amount,WHO"])
def test_a_later_file_may_have_its_columns_in_another_order(tmp_path: Path, names: bytes) -> None:
    records, _ = _read(tmp_path, b"who,amount\na,1\n%s\n2,b\nwho,amount\nc,3\n" % names, InputFormat.CSV)
    assert records == [(who, b'{"who":"%s","amount":"%d"}' % (who, n)) for n, who in enumerate((b"a", b"b", b"c"), 1)]


def test_the_order_of_columns_holds_when_reading_resumes(tmp_path: Path) -> None:
    (file := tmp_path / "joined").write_bytes(b"who,amount\na,1\namount,who\n2,b\n3,c\n")
    source = InputSource([file], LineParser(None), ColumnMapping(["who"]), InputFormat.CSV, from_line=5)
    assert [one.value for one in source.entries(InputProgress()) if one] == [b'{"who":"c","amount":"3"}']


@pytest.mark.parametrize("row", [b"who,17,at", b"who,tea,now"])
def test_data_may_have_some_of_the_names(tmp_path: Path, row: bytes) -> None:
    assert len(_read(tmp_path, b"who,amount,at\na,1,now\n%s\n" % row, InputFormat.CSV)[0]) == 2


@pytest.mark.parametrize("data", [b"who,amount,at\na,1,now\ntotal,who,at\n2,b,now\n", b"who,n\na,1\ntotal,who\n2,b\n"])
def test_a_row_with_most_of_the_names_is_refused(tmp_path: Path, data: bytes) -> None:
    with pytest.raises(InputError, match=r"line 3 may name other columns.*--skip-lines 2; .* --same-columns"):
        _read(tmp_path, data, InputFormat.CSV)
    assert [key for key, _ in _read(tmp_path, data, InputFormat.CSV, skip_lines=2, from_line=3)[0]] == [b"b"]
