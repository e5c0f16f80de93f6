"""Input in any encoding becomes UTF-8, and a mark is no part of the text."""

import codecs
from collections.abc import Iterator

import pytest

from penstock.cli.records.input.text import as_utf8, check_encoding
from penstock.client.text.entries import InputError

pytestmark = pytest.mark.long

TEXT = "zoë-1,Öl €\r\nbob-2,tea\r\n"
MARKED = [
    codecs.BOM_UTF8 + TEXT.encode(),
    codecs.BOM_UTF16_LE + TEXT.encode("utf-16-le"),
    codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
]


def _read(data: bytes, encoding: str | None = None, *, size: int = 1, must_be_text: bool = False) -> bytes:
    chunks = [data[start : start + size] for start in range(0, len(data), size)]
    return b"".join(as_utf8(chunks, encoding, must_be_text=must_be_text))


@pytest.mark.parametrize("data", MARKED)
@pytest.mark.parametrize("size", [1, 3, 1000])
def test_a_mark_says_the_encoding_and_is_taken_away(data: bytes, size: int) -> None:
    assert _read(data, size=size) == TEXT.encode()
    assert _read(data, "cp1252", size=size) == TEXT.encode()


def test_bytes_without_a_mark_pass_unless_text_is_needed() -> None:
    data = b"abc\xff\x80\xfe\n"
    assert _read(data) == data
    with pytest.raises(InputError, match="line 1 is not UTF-8"):
        _read(data, must_be_text=True)


@pytest.mark.parametrize("must_be_text", [True, False])
@pytest.mark.parametrize("data", [b"PK\x03\x04\x14\0\xff", TEXT.encode("utf-16-le"), TEXT.encode("utf-32")])
def test_zero_bytes_show_that_a_file_is_no_text(data: bytes, must_be_text: bool) -> None:
    with pytest.raises(InputError, match=r"has zero bytes.*CSV.*--encoding utf-16-le.*--whole-file"):
        _read(data, size=100, must_be_text=must_be_text)


def test_zero_bytes_pass_in_what_is_said_to_be_utf_8() -> None:
    data = b"a,b\n1,x\0y\n"
    with pytest.raises(InputError, match=r"line 2 has zero bytes.*--encoding utf-8"):
        _read(data, size=100, must_be_text=True)
    assert _read(data, "UTF8", size=100, must_be_text=True) == data
    with pytest.raises(InputError, match="has zero bytes"):
        _read(TEXT.encode("utf-32"), "utf-8", size=100)


def test_a_wrong_byte_after_a_mark_is_not_blamed_on_the_option() -> None:
    with pytest.raises(InputError, match=r"line 2 is not UTF-8.*byte-order mark") as raised:
        _read(codecs.BOM_UTF8 + b"a\ncaf\xe9\n", "cp1252")
    assert "cp1252" not in str(raised.value)


def test_later_zero_bytes_pass_as_in_a_log_after_a_crash() -> None:
    data = b"a line\n" * 2_000 + bytes(100) + b"the next\n"
    assert _read(data, size=len(data)) == data


def test_a_mark_that_is_none() -> None:
    with pytest.raises(InputError, match=r"line 1 is not UTF-16LE.*--encoding binary"):
        _read(b"\xff\xfe\0\xdc\0\0", size=100)


@pytest.mark.parametrize("line", [b"\n", b"1\n", b"12\n"])
def test_a_typed_line_does_not_wait_for_the_next(line: bytes) -> None:
    def typed() -> Iterator[bytes]:
        yield line
        pytest.fail("nobody has typed another line yet")

    assert next(as_utf8(typed(), None, must_be_text=False)) == line


def test_nothing_is_read_before_it_is_wanted() -> None:
    def waits() -> Iterator[bytes]:
        pytest.fail("nobody has typed anything yet")
        yield b""

    as_utf8(waits(), None, must_be_text=False)


def test_an_encoding_can_be_named() -> None:
    assert _read(TEXT.encode("cp1252"), "cp1252") == TEXT.encode()
    assert _read(TEXT.encode("utf-16-le"), "utf-16-le") == TEXT.encode()
    with pytest.raises(InputError, match="utf-16-le"):
        _read(TEXT.encode("utf-16-le"), "utf-16")


@pytest.mark.parametrize("size", [1, 3, 1000])
def test_a_wrong_byte_is_named_with_its_line_after_what_is_before_it(size: int) -> None:
    data = "ä,item\r\nzoë".encode() + b"\xeb-1,caf\xe9\r\n"
    chunks = as_utf8([data[start : start + size] for start in range(0, len(data), size)], None, must_be_text=True)
    read: list[bytes] = []
    with pytest.raises(InputError, match=r"line 2 is not UTF-8 \(byte 0xeb after 'zoë'\).*--encoding cp1252"):
        read.extend(chunks)
    assert b"".join(read) == "ä,item\r\nzoë".encode()


def test_only_encodings_of_text_can_be_named() -> None:
    assert [check_encoding(name) for name in ("utf-8", "latin1", "binary")] == ["utf-8", "latin1", "binary"]
    for name in ("cp9999", "base64", "rot13"):
        with pytest.raises(ValueError, match=name):
            check_encoding(name)
