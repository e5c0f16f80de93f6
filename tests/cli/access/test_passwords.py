"""A password in a file or on standard input is the one that was typed."""

import io
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import typer

from penstock.cli.access.user import new_password
from penstock.cli.tools.debug import from_files
from tests.protocol.test_text_files import each_way, saved

pytestmark = pytest.mark.long


@each_way
@pytest.mark.parametrize("end", ["", "\n", "\n\n \n"])
def test_however_it_was_saved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, save: Callable[[str], bytes], end: str
) -> None:
    data = save(f" sécret € {end}")
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
    assert new_password(asks=False, file=saved(tmp_path, data)) == " sécret € "
    assert new_password(asks=False, file=Path("-")) == " sécret € "


def test_a_space_at_its_end_is_pointed_out(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert new_password(asks=False, file=saved(tmp_path, b"secret \r\n")) == "secret "  # as `echo secret > file` of cmd
    assert "ends with a space, which is a part of it" in capsys.readouterr().err


@pytest.mark.parametrize("password", [" ", "a\rb", "a\ufeffb", "a\t", "%PDF-1.", "BZh91AY&SY", "e\u0301\u2028"])
def test_odd_passwords_stay_as_they_are(tmp_path: Path, password: str) -> None:
    assert new_password(asks=False, file=saved(tmp_path, f"{password}\n".encode())) == password


@pytest.mark.parametrize(
    ("data", "told"),
    [(b"s\xe9cret", "is not UTF-8: save it as UTF-8$"), (b"a\nb", "only line"), (b"a" * 8001, "more than 8000 bytes")],
)
def test_what_may_not_be_the_password_is_refused(tmp_path: Path, data: bytes, told: str) -> None:
    with pytest.raises(typer.BadParameter, match=told):
        new_password(asks=False, file=saved(tmp_path, data))


@each_way
def test_no_password_gets_into_a_debug_bundle(tmp_path: Path, save: Callable[[str], bytes]) -> None:
    (text,) = from_files({"file": saved(tmp_path, save('password = "tea"'))}, {}).values()
    assert str(text).lstrip("\ufeff") == "password = (hidden)"
