"""Makes a client's gRPC credentials: TLS from PEM files, and a bearer token in the metadata of each call.

Invariant: a problem with a file is reported when the credentials are created, not later when a connection fails.
"""

import logging
import os
import re
import ssl
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from importlib.util import find_spec
from pathlib import Path
from typing import Self

import certifi
import grpc
lazy from cryptography.exceptions import UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives import serialization as forms

from penstock import _system
from penstock._listing import without_lazy_imports
from penstock.client.checks import invalid
from penstock.client.security.failures import OTHERS, ClientTlsSummary, valid_until
from penstock.client.security.settings import SYSTEM, CredentialSettings, check_token, settings_from
from penstock.protocol.certificate import (
    latest_first,
    problem_of_authorities,
    problem_of_chain,
    problem_of_order,
    problem_of_strength,
    read_all,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.text_files import FileError, read_pem, read_text
from penstock.protocol.tls_context import new_context

__dir__ = without_lazy_imports(globals())

# ---- The authorities that this machine trusts, as Python's module ssl finds them.


def system_authorities() -> bytes | None:
    """Return the system's CA certificates in PEM, or None if it has none. Raises OSError."""
    paths = ssl.get_default_verify_paths()
    if paths.cafile:
        return Path(paths.cafile).read_bytes()
    if paths.capath:  # the names are hashes: c_rehash(1)
        files = sorted(Path(paths.capath).glob("[0-9a-f]*.[0-9]"))
        return b"\n".join(path.read_bytes() for path in files) or None
    context = new_context(ssl.PROTOCOL_TLS_CLIENT)
    context.load_default_certs()  # Windows has them in a store
    certificates = context.get_ca_certs(binary_form=True)
    return "".join(map(ssl.DER_cert_to_PEM_cert, certificates)).encode() or None


# ---- The credentials.

_LOG = logging.getLogger("penstock.client")
type _File = str | os.PathLike[str]


def tls(
    ca: _File | None = None,
    certificate: _File | None = None,
    key: _File | None = None,
    token: str | None = None,
    token_file: _File | None = None,
    *,
    key_password: str | None = None,
) -> grpc.ChannelCredentials:
    """Make credentials for a client: `Producer(bootstrap, credentials=tls("ca.pem"))`.

    - `ca`: the authorities that may have signed the brokers' certificates. By default, those that this machine trusts.
    - `certificate`, `key`: the client's identity. Without `key`, it is in the file of the certificate.
    - `key_password`: for an encrypted key. This needs the library `cryptography`.
    - `token`, or `token_file`, which is read again for each call: sent with each call, and only encrypted.

    The files are in PEM. If they change, later connections use the new ones. Raises InvalidRequestError if one cannot
    be used.
    """
    files = {"certificate": certificate, "key": key, "token_file": token_file}
    named = {name: os.fspath(path) for name, path in files.items() if path is not None}
    secrets = {"token": token or "", "key_password": key_password or ""}
    return FileCredentials(CredentialSettings(ca=os.fspath(ca or SYSTEM), **secrets, **named))


def credentials_from(environment: Mapping[str, str]) -> grpc.ChannelCredentials | None:
    """Make the credentials that an environment describes. Raises InvalidRequestError."""
    settings = settings_from(environment)
    return None if settings is None else FileCredentials(settings)


def renewed(credentials: grpc.ChannelCredentials | None) -> grpc.ChannelCredentials | None:
    """Return credentials from the present files. Those that have no files stay as they are."""
    return credentials.renewed() if isinstance(credentials, FileCredentials) else credentials


def presented_by(credentials: grpc.ChannelCredentials | None) -> ClientTlsSummary | None:
    """Summarize what a client with these credentials uses for TLS. Return None if it does not use TLS."""
    if isinstance(credentials, FileCredentials):
        return credentials.presented
    return None if credentials is None else OTHERS


class FileCredentials(grpc.ChannelCredentials):
    """Channel credentials read from files, as `tls` returns them. They never change: `renewed` makes others.

    The clients use `context` and `token`. As credentials of grpcio, they serve a program's own channels.
    """

    def __init__(self, settings: CredentialSettings) -> None:
        self._settings = settings
        self._stamps = _stamps(settings)
        self.context, credentials, self.presented = _load(settings)
        self.context.check_hostname = False  # the channel checks it, by the rules of gRPC
        self.context.set_alpn_protocols(["h2"])
        self.__dict__.update(vars(credentials))  # gRPC has no other way to subclass its credentials

    def token(self) -> str:
        """Return the present token, or "" if there is none. Raises InvalidRequestError."""
        return token_of(self._settings)

    def renewed(self) -> Self:
        """Return credentials from the present files, or these if nothing has changed or a file cannot be used."""
        if _stamps(self._settings) == self._stamps:
            return self
        try:
            return type(self)(self._settings)
        except PenstockError as error:  # a file may be half written, or missing for a moment
            _LOG.warning("new certificates are not used yet: %s", error.message)
            return self


class _TokenAuthPlugin(grpc.AuthMetadataPlugin):
    """The plugin that adds the token to the calls of a program's own channel. grpcio calls it in a thread."""

    def __init__(self, settings: CredentialSettings) -> None:
        self._settings = settings

    def __call__(self, _context: grpc.AuthMetadataContext, callback: grpc.AuthMetadataPluginCallback) -> None:
        try:
            token = token_of(self._settings)
        except PenstockError as error:
            callback((), error)
        else:
            callback((("authorization", f"Bearer {token}"),), None)


def _load(settings: CredentialSettings) -> tuple[ssl.SSLContext, grpc.ChannelCredentials, ClientTlsSummary]:
    """Read and check all files."""
    if settings.ca == SYSTEM:
        authorities = system_authorities() or certifi.contents().encode()
    else:
        authorities = latest_first(_read(settings.ca), datetime.now(UTC))
    context = new_context(ssl.PROTOCOL_TLS_CLIENT)
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as in gRPC, an intermediate CA can be trusted by itself
    _load_authorities(context, settings.ca, authorities)
    key = certificate = None
    until = ""
    if settings.certificate:
        key_file = settings.key or settings.certificate
        certificate, key = _read(settings.certificate), _read_key(key_file, settings.key_password)
        _load_pair(context, settings.certificate, key_file, certificate, key)
        until = valid_until(certificate.decode("ascii", "ignore"))
    credentials = grpc.ssl_channel_credentials(authorities, key, certificate)
    if settings.token or settings.token_file:
        token_of(settings)
        credentials = grpc.composite_channel_credentials(
            credentials, grpc.metadata_call_credentials(_TokenAuthPlugin(settings))
        )
    return (
        context,
        credentials,
        ClientTlsSummary(settings.ca, settings.certificate, until, next(iter(read_all(certificate or b"")), None)),
    )


def https_context(settings: CredentialSettings) -> ssl.SSLContext:
    """Return the TLS context for a node's HTTP ports, with the CA and the certificate. Raises InvalidRequestError."""
    return _load(settings)[0]


def token_of(settings: CredentialSettings) -> str:
    """Return the present token, or "" if there is none. Raises InvalidRequestError."""
    if not settings.token_file:
        return settings.token.strip()
    return check_token(_read_with(read_text, settings.token_file), f"the token in {settings.token_file}")


def _read(path: str) -> bytes:
    return _read_with(read_pem, path)


def _read_key(path: str, password: str) -> bytes:
    """Return a key without its encryption, as gRPC needs it."""
    pem = _read(path)
    if not re.search(rb"BEGIN ENCRYPTED PRIVATE KEY|Proc-Type: *4,ENCRYPTED", pem):
        return pem
    if not password:
        raise invalid(f"{path} needs a password: set PENSTOCK_TLS_KEY_PASSWORD, or credentials=tls(key_password=...)")
    if find_spec("cryptography") is None:
        raise invalid(f"{path} has a password, which needs a library; run: pip install cryptography")
    try:
        key = forms.load_pem_private_key(pem, password.encode(errors="surrogateescape"))
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise invalid(f"the password of {path} is wrong, or the key is damaged or has an unknown cipher") from None
    return key.private_bytes(forms.Encoding.PEM, forms.PrivateFormat.PKCS8, forms.NoEncryption())


def _read_with[T](reader: Callable[[Path], T], path: str) -> T:
    try:
        return reader(Path(path))
    except FileError as error:
        cause = error.__cause__
        text = f"cannot read {path}: {cause.strerror or cause}" if isinstance(cause, OSError) else str(error)
        raise invalid(text) from error


def _load_authorities(context: ssl.SSLContext, name: str, pem: bytes) -> None:
    try:
        context.load_verify_locations(cadata=pem.decode("ascii", "ignore"))
    except (ssl.SSLError, ValueError) as error:  # ValueError: it is empty
        raise invalid(f"{name} has no certificate of a CA in the format PEM") from error
    if name != SYSTEM and (problem := problem_of_authorities(pem)):
        raise invalid(f"{name} {problem}")


def _load_pair(context: ssl.SSLContext, certificate: str, key: str, certificate_pem: bytes, key_pem: bytes) -> None:
    if problem := problem_of_chain(certificate_pem):
        raise invalid(f"{certificate} {problem}")
    try:
        with _system.private_file(certificate_pem) as chain, _system.private_file(key_pem) as private:
            context.load_cert_chain(chain, private, password="")  # no password prompt
    except ssl.SSLError as error:
        if problem := problem_of_strength(error) or problem_of_order(certificate_pem):
            raise invalid(f"{certificate} {problem}") from error
        if error.reason in {"KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"}:  # the latter means another key type
            raise invalid(f"{key} is not the key of the certificate {certificate}") from error
        text = f"{certificate} has no certificate, or {key} no private key, in the format PEM"
        raise invalid(text) from error


def file_stamps(settings: CredentialSettings) -> object:
    """Return a value that changes whenever a certificate, a key, a CA or the token's file does."""
    return _stamps(settings), settings.token_file and _stamp(settings.token_file)


def _stamps(settings: CredentialSettings) -> tuple[tuple[int, int, int] | None, ...]:
    """Return the inode, modification time and size of each file, by which changes are detected."""
    paths = [path for path in (settings.ca, settings.certificate, settings.key) if path and path != SYSTEM]
    return tuple(map(_stamp, paths))


def _stamp(path: str) -> tuple[int, int, int] | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns, status.st_size
