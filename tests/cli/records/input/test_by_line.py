"""Lines end in three ways, arrive in any pieces, and have a number."""

from itertools import chain

import pytest

from penstock.cli.records.input.by_line import entries, lines, lines_with_ends, separated
from penstock.client.text.entries import InputError, InputProgress, InputRecord, batches
from penstock.client.text.lines import LineParser

pytestmark = pytest.mark.long

KEYED = LineParser.of(["parse.key=true", "key.separator=,"])


def _cut(data: bytes, size: int) -> list[bytes]:
    return [data[start : start + size] for start in range(0, len(data), size)]


@pytest.mark.parametrize("size", [1, 2, 3, 100])
@pytest.mark.parametrize("end", [b"\n", b"\r\n", b"\r"])
def test_all_ends_of_lines(size: int, end: bytes) -> None:
    data = end.join([b"a\xff", b"", b"\x85b\x0b", b"c"])
    for last in (b"", end):
        assert list(chain.from_iterable(lines(_cut(data + last, size)))) == [b"a\xff", b"", b"\x85b\x0b", b"c"]
        assert b"".join(list(chain.from_iterable(lines_with_ends(_cut(data + last, size))))) == data + last
    assert list(chain.from_iterable(lines_with_ends(_cut(data, size))))[2] == b"\x85b\x0b" + end


def test_a_blank_line_at_the_end_is_a_record() -> None:
    found = entries([[b"a", b""]], LineParser.of((), None), InputProgress())
    assert [entry.value for entry in found if entry] == [b"a", b""]


def test_lines_are_there_as_soon_as_they_arrive() -> None:
    arriving = lines([b"a\nb", b"\n"])
    assert next(arriving) == [b"a"]
    assert next(arriving) == [b"b"]


@pytest.mark.parametrize("size", [1, 2, 3, 100])
def test_another_delimiter(size: int) -> None:
    assert list(chain.from_iterable(separated(_cut(b"a\nb--c-d--", size), b"--"))) == [b"a\nb", b"c-d"]
    assert list(chain.from_iterable(separated(_cut(b"a\0\r\0\0b", size), b"\0"))) == [b"a", b"\r", b"", b"b"]


def test_a_line_that_is_too_long_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.cli.records.input.by_line.MAX_ENTRY_BYTES", 10)
    arriving = lines([b"a\nb\n", b"c" * 6, b"c" * 6])
    assert next(arriving) == [b"a", b"b"]
    with pytest.raises(InputError, match="line 3 is longer than 10 bytes"):
        next(arriving)


def test_blank_lines_between_keyed_ones_are_skipped_and_counted() -> None:
    reading = InputProgress()
    found = entries([[b"ada,1", b""], [b"  ", b",", b"bob,2"]], KEYED, reading)
    assert list(batches(found)) == [
        [InputRecord(1, b"ada", b"1")],
        [InputRecord(4, b"", b""), InputRecord(5, b"bob", b"2")],
    ]
    assert reading.skipped == 2
    plain = entries([[b"a", b"", b"b"]], LineParser.of([]), reading)
    assert [entry.value for entry in plain if entry] == [b"a", b"", b"b"]


def test_it_goes_on_from_a_line() -> None:
    found = entries([[b"wrong", b"ada,1"], [b"bob,2"]], KEYED, InputProgress(), from_line=2)
    assert [entry.line for entry in found if entry] == [2, 3]


def test_what_comes_before_a_wrong_line_is_returned_first() -> None:
    arriving = batches(entries([[b"ada,1", b"zo\xeb,2"]], KEYED, InputProgress()))
    assert next(arriving) == [InputRecord(1, b"ada", b"1")]
    with pytest.raises(InputError, match=r"line 2 has the key 'zo\\xeb', which is not UTF-8.*--encoding cp1252"):
        next(arriving)


def test_a_key_in_utf_16_without_a_mark_is_noticed() -> None:
    with pytest.raises(InputError, match="UTF-16"):
        list(entries([["ada".encode("utf-16-le") + b",\0"]], KEYED, InputProgress()))


def test_binary_keys_can_be_wanted() -> None:
    parser = LineParser.of(["parse.key=true", "key.separator=,"], binary_keys=True)
    assert parser.parse(b"\xff\0,v").key == b"\xff\0"
