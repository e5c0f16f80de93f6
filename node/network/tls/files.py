"""The certificate, key and CA of a listener, read again when their files were replaced.

Whoever needs them asks at each handshake. Files that do not fit together, or that are being written, leave the former
ones in use. gRPC asks on threads of its own, so everything here is thread-safe.
"""

import contextlib
import datetime as dt
import logging
import ssl
import threading
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from penstock.protocol.certificate import first_of_pem, read, split_pem

_log = logging.getLogger(__name__)

_REASONS = {"KEY_VALUES_MISMATCH": "is not the key of"}


class CertificateError(Exception):
    """The files cannot be used. The message names the file and the problem."""


class Paths(NamedTuple):
    """Where the files are."""

    certificate: Path
    key: Path
    ca: Path | None
    """Who signs the certificates of the other side."""


class Validity(NamedTuple):
    """When the certificates of a file are accepted."""

    begins: dt.datetime
    ends: dt.datetime


class InUse(NamedTuple):
    """What a listener works with."""

    validities: Mapping[Path, Validity]
    """Of its certificate, and then of its CA."""
    refusal: str
    """Why the files cannot be used as they are now. Empty: they can."""


@dataclass(frozen=True, slots=True, eq=False)
class Identity:
    """What the files contained at one time."""

    certificate: bytes
    key: bytes
    ca: bytes | None
    context: ssl.SSLContext
    """For listeners of asyncio."""
    optional: ssl.SSLContext
    """For those of them where clients without a certificate are let in, too."""
    validities: Mapping[Path, Validity]


_Signature = tuple[tuple[int, int, int], ...]
"""Of each file, what changes when it is replaced."""


class CertificateFiles:
    """Owns the latest usable contents."""

    def __init__(self, paths: Paths, showing: ssl.VerifyMode = ssl.CERT_REQUIRED) -> None:
        """Read the files. `showing`: whether clients of asyncio's listeners show a certificate; without a CA none does.

        Raises CertificateError.
        """
        self._paths = paths
        self._showing = showing if paths.ca is not None else ssl.CERT_NONE
        self._lock = threading.Lock()
        self._refusal = ""
        self._seen = self._signature()
        self._identity = self._read()
        self._report()

    @property
    def current(self) -> Identity:
        """What to use for the next handshake. It is the same object until the files were replaced."""
        with self._lock:
            try:
                self._renew()
            except CertificateError as error:
                self._refusal = str(error)
            return self._identity

    def in_use(self) -> InUse:
        """Look at the files, and say what holds for the next handshake."""
        return InUse(self.current.validities, self._refusal)

    def _renew(self) -> None:
        signature = self._signature()
        if signature == self._seen:
            return
        self._seen = signature
        identity = self._read()
        if self._signature() != signature:
            self._seen = ()  # written at this moment: the next handshake looks again
            return
        self._identity, self._refusal = identity, ""
        self._report()

    def _report(self) -> None:
        path = self._paths.certificate
        _log.info("the certificate %s is in use; it ends at %s", path, self._identity.validities[path].ends)

    def _signature(self) -> _Signature:
        try:
            states = [path.stat() for path in self._paths if path is not None]
        except OSError as error:
            raise _unreadable(error) from error
        return tuple((state.st_ctime_ns, state.st_size, state.st_ino) for state in states)

    def _read(self) -> Identity:
        paths = self._paths
        try:
            certificate, key = paths.certificate.read_bytes(), paths.key.read_bytes()
            ca = None if paths.ca is None else paths.ca.read_bytes()
        except OSError as error:
            raise _unreadable(error) from error
        if not (chain := _validities(certificate)):
            raise CertificateError(f"{paths.certificate} has no certificate in PEM")
        validities = {paths.certificate: min(chain, key=_end)}  # all of a chain must hold
        try:
            context, optional = (_context(paths, key, showing) for showing in (self._showing, _optional(self._showing)))
        except OSError as error:  # they are read once more, and may be gone by now
            raise CertificateError(f"{paths.certificate} or its key or CA cannot be read: {error.strerror}") from error
        if paths.ca is not None and (authorities := _validities(ca or b"")):
            validities.setdefault(paths.ca, max(authorities, key=_end))  # while a CA is replaced, the file has both
        return Identity(certificate, key, ca, context, optional, validities)


def _optional(showing: ssl.VerifyMode) -> ssl.VerifyMode:
    return ssl.CERT_OPTIONAL if showing is ssl.CERT_REQUIRED else showing


def _context(paths: Paths, key: bytes, showing: ssl.VerifyMode) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.options |= ssl.OP_NO_RENEGOTIATION
    _load(context, paths, key)
    context.verify_mode = showing
    return context


def _load(context: ssl.SSLContext, paths: Paths, key: bytes) -> None:
    if b"PRIVATE KEY-----" not in key:
        raise CertificateError(f"{paths.key} has no key in PEM")
    if b"ENCRYPTED" in key:
        raise CertificateError(f"{paths.key} is encrypted; a node has no password for it")
    try:
        context.load_cert_chain(paths.certificate, paths.key)
    except ssl.SSLError as error:
        reason = _REASONS.get(error.reason, "cannot be used with")
        raise CertificateError(f"{paths.key} {reason} {paths.certificate}: {error}") from error
    if paths.ca is None:
        return
    try:
        context.load_verify_locations(paths.ca)
    except ssl.SSLError as error:
        raise CertificateError(f"{paths.ca} has no certificates in PEM: {error}") from error


def _validities(pem: bytes) -> list[Validity]:
    """Leave out what cannot be read here: whether a file can be used is for OpenSSL to say."""
    found = []
    for single in split_pem(pem):
        with contextlib.suppress(ValueError, IndexError, StopIteration):
            certificate = read(first_of_pem(single))
            found.append(Validity(certificate.begins, certificate.ends))
    return found


def _end(validity: Validity) -> dt.datetime:
    return validity.ends


def _unreadable(error: OSError) -> CertificateError:
    return CertificateError(f"{error.filename} cannot be read: {error.strerror}")
