"""JSON in one array, on lines, or one after another."""

from collections.abc import Iterator

import pytest

from penstock.cli.records.input.json_objects import entries
from penstock.client.text.entries import ColumnMapping, InputError, InputRecord, batches

pytestmark = pytest.mark.long

ID = ColumnMapping(("customer.id",))
PRETTY = """[
    {
        "customer": {"id": "ada-1", "note": "a  \\" b"},
        "total": 12.50
    },
    {"customer": {"id": 9007199254740993}, "total": 1E400}
]
"""
VALUES = [
    b'{"customer":{"id":"ada-1","note":"a  \\" b"},"total":12.50}',
    b'{"customer": {"id": 9007199254740993}, "total": 1E400}',
]


def _read(
    text: str,
    columns: ColumnMapping = ColumnMapping(),  # noqa: B008  immutable
    *,
    size: int = 1000,
    from_line: int = 1,
) -> list[InputRecord]:
    data = text.encode()
    chunks = (data[start : start + size] for start in range(0, len(data), size))
    return [entry for entry in entries(chunks, columns, from_line) if entry]


@pytest.mark.parametrize("size", [1, 2, 5, 1000])
def test_objects_keep_their_text(size: int) -> None:
    expected = [(2, b"ada-1", VALUES[0]), (6, b"9007199254740993", VALUES[1])]
    assert [entry[:3] for entry in _read(PRETTY, ID, size=size)] == expected
    one_after_another = PRETTY.strip("[]\n").replace("},\n    {", "}\n    {")
    assert [entry[1:3] for entry in _read(one_after_another, ID, size=size)] == [row[1:] for row in expected]
    lines = '{"a":"ä\\n"}\r\n\r\n{"a":-1.0e5}\n12\n123'
    assert [entry.value for entry in _read(lines, size=size)] == lines.encode().split()


def test_an_object_is_there_as_soon_as_it_arrives() -> None:
    def arriving() -> Iterator[bytes]:
        yield b'[{"a":1}'
        pytest.fail("it waits for more")

    assert next(batches(entries(arriving(), ColumnMapping())))[0].value == b'{"a":1}'


def test_a_long_array_needs_little_memory() -> None:
    held = 0

    def chunks() -> Iterator[bytes]:
        nonlocal held
        yield b"["
        for _ in range(1000):
            held += 1
            yield b'{"a":1},' * 10
        yield b'{"a":1}]'

    count = 0
    for entry in entries(chunks(), ColumnMapping()):
        if entry:
            count += 1
            assert held * 10 - count < 20
    assert count == 10_001


def test_long_values_over_many_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.cli.records.input.json_objects.LONG", 10)
    text = '["' + "a" * 1000 + '",{"b":"' + "c" * 500 + '"}]'
    assert [len(entry.value or b"") for entry in _read(text, size=7)] == [1002, 508]
    monkeypatch.setattr("penstock.cli.records.input.json_objects.MAX_ENTRY_BYTES", 300)
    with pytest.raises(InputError, match="line 1 begins a value of more than 300 bytes"):
        _read(text, size=7)


def test_a_long_object_is_there_as_soon_as_it_arrives(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.cli.records.input.json_objects.LONG", 10)

    def arriving() -> Iterator[bytes]:
        yield b'{"a":"' + b"a" * 100
        yield b'"}\n'
        pytest.fail("it waits for more")

    assert len(next(batches(entries(arriving(), ColumnMapping())))[0].value or b"") == 108


def test_it_goes_on_from_a_line() -> None:
    assert [entry.value for entry in _read('{"a":1}\n{"a":\n{"a":3}\n', from_line=3)] == [b'{"a":3}']
    assert [entry.line for entry in _read(PRETTY, from_line=3)] == [6]
    assert _read('{"a":1}\n', from_line=9) == []


def test_keys_of_other_kinds() -> None:
    text = '{"a":{"b":true},"a.b":"exact","c":null,"d":[1]}'
    assert _read(text, ColumnMapping(("a.b",)))[0].key == b"exact"
    assert _read(text, ColumnMapping(("c",)))[0].key is None
    assert _read('{"a":{"b":true}}', ColumnMapping(("a.b",)))[0].key == b"true"


@pytest.mark.parametrize("size", [1, 1000])
@pytest.mark.parametrize(
    ("text", "told"),
    [
        ('{"a":1}\n{"a" 1}\n', "line 2 is not JSON: Expecting ':' delimiter at '1}"),
        ('{"a":"x\ny"}\n', "line 1 is not JSON: Invalid control character"),
        ('{"a":1}\n{"a":', "line 2 is not JSON: Expecting value"),
        ('[{"a":1}\n{"a":2}]', "line 2 is not JSON: ',' or ']' expected at '{"),
        ('[{"a":1},\n', "line 2 ends before the array does"),
        ('[{"a":1}\n', "line 2 ends before the array does"),
        ("[1]\n[2]\n", "line 2 has more after the end of the array, at '["),
        ("[" * 100_000, "line 1 has too many values within each other"),
    ],
)
def test_what_is_wrong_is_named(text: str, told: str, size: int) -> None:
    with pytest.raises(InputError) as error:
        _read(text, size=size if len(text) < 1000 else 1 << 20)
    assert str(error.value).startswith(told)


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ('{"customer":1}', "line 1 has no field 'customer.id'"),
        ("7", "line 1 has no field 'customer.id'"),
        ('{"customer":{"id":{"x":1}}}', "line 1 has more than one value in 'customer.id'"),
        ('{"customer":{"id":"\\ud800"}}', "line 1 has '\\ud800' where text is needed"),
    ],
)
def test_a_key_that_is_none_is_named(text: str, told: str) -> None:
    with pytest.raises(InputError) as error:
        _read(text, ID)
    assert str(error.value).startswith(told)
