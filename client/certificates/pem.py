"""Reads, describes and writes certificates and keys in files, in the format PEM.

Invariants: a key is readable only by its owner from the moment it exists. Each file is replaced as a whole.
"""

import os
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from penstock import _system
from penstock.client.certificates.errors import CertificateError
from penstock.protocol.text_files import FileError, read_pem

_BEGIN = b"-----BEGIN CERTIFICATE-----"


def read_certificates(path: Path) -> list[x509.Certificate]:
    """Read the certificates of a file, at least one. Raises CertificateError."""
    data = _read(path)
    if b"PRIVATE KEY-----" in data and _BEGIN not in data:
        raise CertificateError(f"{path} is a private key, not a certificate")
    try:
        return x509.load_pem_x509_certificates(data)
    except ValueError as error:
        raise CertificateError(f"{path} has no certificate in the format PEM") from error


def hosts_of(certificate: x509.Certificate) -> tuple[str, ...]:
    """Return the host names and IP addresses in a certificate."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    addresses = names.get_values_for_type(x509.IPAddress)
    return (*names.get_values_for_type(x509.DNSName), *map(str, addresses))


def common_name(certificate: x509.Certificate) -> str:
    """Return the common name of a certificate's subject, or "" if it has none."""
    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[0].value) if names else ""


def write_certificate(path: Path, certificate: x509.Certificate) -> None:
    """Write a certificate. Raises CertificateError."""
    replace_file(path, certificate.public_bytes(serialization.Encoding.PEM), 0o644)


def read_key(path: Path) -> ec.EllipticCurvePrivateKey:
    """Read a private key. Raises CertificateError."""
    try:
        key = serialization.load_pem_private_key(_read(path), None)
    except (ValueError, TypeError) as error:  # TypeError: it has a password
        raise CertificateError(f"{path} is no private key in the format PEM, or has a password") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise CertificateError(f"{path} is a private key of another kind than those that Penstock makes")
    return key


def write_key(path: Path, key: ec.EllipticCurvePrivateKey) -> None:
    """Write a private key. Raises CertificateError."""
    pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    replace_file(path, pem, 0o600)


def _read(path: Path) -> bytes:
    try:
        return read_pem(path)
    except FileError as error:
        raise CertificateError(str(error)) from error


def replace_file(path: Path, data: bytes, mode: int) -> None:
    """Write a file as a whole. It never has more rights than `mode`. Raises CertificateError."""
    part = path.with_name(f"{path.name}.part")
    try:
        part.unlink(missing_ok=True)  # left by an interrupted call
        with os.fdopen(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            file.write(data)
            file.flush()
            _system.sync_file(file.fileno())
        part.replace(path)
    except OSError as error:
        raise CertificateError(f"cannot write {path}: {error.strerror or error}") from error


class CertificateDescription(NamedTuple):
    """The subject, names, issuer and expiry of a certificate, for people."""

    file: str
    subject: str
    names: tuple[str, ...]
    """Host names and IP addresses."""
    issuer: str
    expires: datetime
    days_left: int
    """Whole days until the certificate expires. Negative if it has expired."""


def describe(paths: Iterable[Path], now: datetime) -> list[CertificateDescription]:
    """Describe all certificates of these files. Raises CertificateError."""
    return [
        CertificateDescription(
            str(path),
            one.subject.rfc4514_string(),
            hosts_of(one),
            one.issuer.rfc4514_string(),
            one.not_valid_after_utc,
            (one.not_valid_after_utc - now).days,
        )
        for path in paths
        for one in read_certificates(path)
    ]
