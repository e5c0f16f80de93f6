"""Files as editors, shells and other systems save them."""

import codecs
import gzip
import os
import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
import trustme

from penstock import _system
from penstock.protocol.text_files import FileError, read_pem, read_text, read_toml

SAVED: dict[str, Callable[[str], bytes]] = {
    "plain": str.encode,
    "mark": lambda text: text.encode("utf-8-sig"),
    "two marks": lambda text: codecs.BOM_UTF8 + text.encode("utf-8-sig"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "crcrlf": lambda text: text.replace("\n", "\r\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "powershell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "utf-16-be": lambda text: f"\ufeff{text}".encode("utf-16-be"),
}
"""Ways to save a text that leave no doubt about it."""
each_way = pytest.mark.parametrize("save", SAVED.values(), ids=list(SAVED))


def saved(folder: Path, data: bytes, name: str = "saved") -> Path:
    (folder / name).write_bytes(data)
    return folder / name


@each_way
def test_text_is_the_same_however_it_was_saved(tmp_path: Path, save: Callable[[str], bytes]) -> None:
    text = '# für €\n\nname = "zoë"\n'
    file = saved(tmp_path, save(text))
    assert read_text(file) == text
    assert read_toml(file) == {"name": "zoë"}


def test_windows_1252_is_refused_with_its_line(tmp_path: Path) -> None:
    with pytest.raises(FileError, match="saved has a byte 0xeb in line 2, as in Latin-1: save it as UTF-8"):
        read_toml(saved(tmp_path, '#\r\nname = "zoë"\r\n'.encode("cp1252")))


@pytest.mark.parametrize(
    ("data", "told"),
    [
        (gzip.compress(b"a = 1", mtime=0), "is no text .* zero bytes"),
        (b"PK\x03\x04\x14\0", "is no text .* zero bytes"),
        ("abc".encode("utf-16-le"), "is no text in UTF-8 or marked UTF-16"),
        ("abc".encode("utf-32"), "is no text in UTF-8 or marked UTF-16"),
        ("abc".encode("utf-16")[:-1], "is no text in UTF-8 or marked UTF-16"),
        (b"a" * 101, "has more than 100 bytes"),
    ],
)
def test_what_is_no_text_is_refused_with_the_cause(tmp_path: Path, data: bytes, told: str) -> None:
    with pytest.raises(FileError, match=f"saved {told}"):
        read_text(saved(tmp_path, data), 100)


@pytest.mark.parametrize(("text", "told"), [("a =\u00a01", "no-break space"), ("\na = “b”", "left double quotation")])
def test_a_character_that_was_pasted_into_toml_is_named(tmp_path: Path, text: str, told: str) -> None:
    with pytest.raises(FileError, match=f"is not valid TOML: .*; there is a {told}"):
        read_toml(saved(tmp_path, text.encode()))


def test_a_folder_or_nothing_in_place_of_the_file(tmp_path: Path) -> None:
    with pytest.raises(FileError, match="cannot be read: Is a directory"):
        read_text(tmp_path)
    with pytest.raises(FileError, match="gone cannot be read: No such file"):
        read_text(tmp_path / "gone")


@each_way
def test_pem_however_it_was_saved_joined_or_pasted(tmp_path: Path, save: Callable[[str], bytes]) -> None:
    first, second = (trustme.CA().cert_pem.bytes().decode() for _ in range(2))
    indented = "".join(f"  {line} \n\n" for line in second.splitlines())
    for text in (first + second, first.strip() + second, f"{first}\ufeff{second}", first + indented):
        assert read_pem(saved(tmp_path, save(text))).decode() == first + second


def test_pem_with_a_comment_in_windows_1252_and_der(tmp_path: Path) -> None:
    pem = trustme.CA().cert_pem.bytes()
    assert read_pem(saved(tmp_path, "# Müller\n".encode("cp1252") + pem)).endswith(pem)
    with pytest.raises(FileError, match=r"is in DER or PKCS #12.*openssl x509 -inform der"):
        read_pem(saved(tmp_path, ssl.PEM_cert_to_DER_cert(pem.decode())))


@pytest.mark.parametrize("has_files_in_memory", [True, False])
def test_a_key_is_in_a_file_only_while_it_is_needed(monkeypatch: pytest.MonkeyPatch, has_files_in_memory: bool) -> None:
    if not has_files_in_memory:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    with _system.private_file(b"key") as name:
        assert Path(name).read_bytes() == b"key"
    assert not Path(name).exists()


def test_pem_that_was_joined_from_several_encodings_or_ends_as_a_string_of_c(tmp_path: Path) -> None:
    first, second = (trustme.CA().cert_pem.bytes() for _ in range(2))
    wide = first.decode().encode("utf-16")
    for data in (wide + second, first + second.decode().encode("utf-16"), first + second + b"\0"):
        assert read_pem(saved(tmp_path, data)) == first + second
