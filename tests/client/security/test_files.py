"""Credentials from files, and from the environment: what is checked, and what happens when a file changes."""

import logging
import os
import ssl
import sys
import traceback
from datetime import timedelta
from pathlib import Path

import grpc
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat

from penstock.client import InvalidRequestError, tls
from penstock.client.certificates.pem import read_certificates, read_key
from penstock.client.security.credentials import (
    FileCredentials,
    credentials_from,
    presented_by,
    renewed,
    system_authorities,
)
from penstock.client.security.failures import valid_until
from penstock.client.security.settings import CredentialSettings, settings_from
from penstock.protocol.bearer import MAX_TOKEN
from tests.client.certificates.made import DAYS, NOW, certificates

pytestmark = pytest.mark.long


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return certificates(tmp_path, "alice", "bob")


def test_the_environment() -> None:
    assert settings_from({"PENSTOCK_TLS_CA": "", "HOME": "/"}) is None
    assert settings_from({"PENSTOCK_TLS_CA": "ca.pem"}) == CredentialSettings("ca.pem")
    assert settings_from({"PENSTOCK_TOKEN": "s3cret"}) == CredentialSettings("system", token="s3cret")
    assert credentials_from({}) is None
    assert isinstance(credentials_from({"PENSTOCK_TLS_CA": "system"}), grpc.ChannelCredentials)


def test_a_token_is_never_shown() -> None:
    assert "s3cret" not in repr(CredentialSettings(token="s3cret"))


@pytest.mark.parametrize(
    ("files", "told"),
    [
        ({"ca": "none.pem"}, r"cannot read .*/none\.pem: No such file or directory"),
        ({"ca": "ca-key.pem"}, r"ca-key\.pem has no certificate of a CA in the format PEM"),
        ({"ca": "empty"}, r"empty has no certificate"),
        ({"key": "alice-key.pem"}, r"alice-key\.pem is the key of a certificate, and no certificate is given"),
        ({"certificate": "alice.pem"}, r"alice\.pem has no certificate, or .*alice\.pem no private key"),
        ({"certificate": "alice.pem", "key": "bob-key.pem"}, r"bob-key\.pem is not the key of .*alice\.pem"),
        (
            {"certificate": "alice.pem", "key": "locked.pem"},
            r"locked\.pem needs a password: set PENSTOCK_TLS_KEY_PASSWORD",
        ),
        ({"token_file": "none"}, "cannot read .*/none"),
        ({"token_file": "empty"}, "the token in .*/empty is empty"),
    ],
)
def test_files_that_cannot_be_used(folder: Path, files: dict[str, str], told: str) -> None:
    (folder / "empty").touch()
    key, locked = read_key(folder / "alice-key.pem"), serialization.BestAvailableEncryption(b"s3cret")
    (folder / "locked.pem").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, locked))
    with pytest.raises(InvalidRequestError, match=told):
        tls(**{name: folder / file for name, file in {"ca": "ca.pem", **files}.items()})


@pytest.mark.parametrize("token", [" ", "two words", "s3cret\nx: y", "schlüssel", "x" * (MAX_TOKEN + 1)])
def test_wrong_tokens_are_not_repeated(token: str) -> None:
    with pytest.raises(InvalidRequestError) as caught:
        tls(token=token)
    assert not token.strip() or token not in str(caught.value)


def lock(folder: Path, form: PrivateFormat = PrivateFormat.PKCS8) -> Path:
    """Write one file with Alice's certificate and her key, whose password is "s3cret ä"."""
    encryption = serialization.BestAvailableEncryption("s3cret ä".encode())
    key = read_key(folder / "alice-key.pem").private_bytes(Encoding.PEM, form, encryption)
    (folder / "locked.pem").write_bytes((folder / "alice.pem").read_bytes() + key)
    return folder / "locked.pem"


@pytest.mark.parametrize("form", [PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL])
def test_a_key_may_have_a_password(folder: Path, form: PrivateFormat) -> None:
    locked, right, wrong = lock(folder, form), "s3cret ä", "s3cret"
    credentials = tls(folder / "ca.pem", locked, key_password=right)
    assert presented_by(credentials).certificate == str(locked)
    assert "s3cret" not in repr(vars(credentials))
    with pytest.raises(InvalidRequestError, match=r"the password of .*locked\.pem is wrong") as caught:
        tls(folder / "ca.pem", locked, key_password=wrong)
    assert "s3cret" not in "".join(traceback.format_exception(caught.value))
    with pytest.raises(InvalidRequestError, match="the password of a key is given, and no certificate"):
        tls(key_password=right)


def test_a_password_says_which_library_it_needs(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    locked = lock(folder)
    monkeypatch.setitem(sys.modules, "cryptography", None)
    with pytest.raises(InvalidRequestError, match="pip install cryptography"):
        tls(folder / "ca.pem", locked, key_password="s3cret ä")


def test_certificate_and_key_may_share_a_file(folder: Path) -> None:
    both = folder / "both.pem"
    both.write_bytes((folder / "alice-key.pem").read_bytes() + (folder / "alice.pem").read_bytes())
    credentials = tls(folder / "ca.pem", both)
    assert presented_by(credentials)[:3] == (
        str(folder / "ca.pem"),
        str(both),
        f"{NOW + timedelta(days=DAYS):%Y-%m-%d}",
    )


def test_credentials_are_made_anew_only_from_files_that_fit(folder: Path, caplog: pytest.LogCaptureFixture) -> None:
    credentials = tls(folder / "ca.pem", folder / "alice.pem", folder / "alice-key.pem")
    assert renewed(credentials) is credentials
    (folder / "alice-key.pem").write_bytes((folder / "bob-key.pem").read_bytes())
    with caplog.at_level(logging.WARNING, "penstock.client"):
        assert renewed(credentials) is credentials
    assert "new certificates are not used yet: " in caplog.text
    (folder / "alice.pem").write_bytes((folder / "bob.pem").read_bytes())
    other = renewed(credentials)
    assert isinstance(other, FileCredentials)
    assert other is not credentials
    assert renewed(other) is other


def test_what_has_no_files_is_not_renewed() -> None:
    own = grpc.ssl_channel_credentials()
    assert renewed(own) is own
    assert renewed(None) is None


def test_the_end_of_certificates_as_a_library_reads_it(folder: Path) -> None:
    far = certificates(folder / "far", at=NOW + timedelta(days=365 * 40))  # a year of four digits
    for path in (folder / "alice.pem", far / "node-1.pem"):
        assert valid_until(path.read_text()) == f"{read_certificates(path)[0].not_valid_after_utc:%Y-%m-%d}"


def test_the_authorities_of_the_system(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(folder / "ca.pem"))
    assert system_authorities() == (folder / "ca.pem").read_bytes()
    hashed = folder / "hashed"
    hashed.mkdir()
    os.link(folder / "ca.pem", hashed / "0123abcd.0")
    (hashed / "README").write_text("no certificate")
    monkeypatch.setenv("SSL_CERT_FILE", str(folder / "none"))
    monkeypatch.setenv("SSL_CERT_DIR", str(hashed))
    assert ssl.get_default_verify_paths().cafile is None
    assert system_authorities() == (folder / "ca.pem").read_bytes()
