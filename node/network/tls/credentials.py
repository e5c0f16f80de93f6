"""The TLS credentials of listeners and of gRPC's channels, which can be replaced while the node runs."""

import copy
import datetime as dt
import logging
import ssl
import threading
import weakref
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, Self

import grpc

from penstock import _system
from penstock.node.network.tls.checks import end_of, loses_its_issuer, needed_of, roots_of, shake_hands
from penstock.node.process.clock import agreed_ms
from penstock.node.settings.tls import ClientTlsSettings, PeerTlsSettings
from penstock.protocol.certificate import (
    Certificate,
    Element,
    latest_first,
    problem_of_authorities,
    problem_of_chain,
    problem_of_order,
    problem_of_strength,
    problem_of_time,
    problem_of_usage,
    read_all,
)
from penstock.protocol.certificate_names import is_valid_for
from penstock.protocol.connecting import tls_reason
from penstock.protocol.text_files import FileError, read_pem
from penstock.protocol.tls_context import new_context

# ---- certificate, key and CA, read again when their files were replaced
#
# Listeners and channels fetch the credentials at each handshake. Files that do not fit together, or that are being
# written, leave the former ones in use. gRPC asks on threads of its own, so everything here is thread-safe.
#
# At startup, only files that no client could use are refused. Other flaws are warnings: the clock may be wrong, and
# some clients check less than others. A renewal is refused if it is worse than the files in use. In names here, to
# *show* a certificate is to present it, and `showing` is the verify mode that says whether a client must.

_log = logging.getLogger(__name__)

_REASONS = dict.fromkeys(("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"), "is not the key of")
_NO_CHECK_TIME = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which `ssl` has no name."""


class CertificateFileError(Exception):
    """A certificate, key or CA that cannot be used. The message names the file and the problem."""


class CertificatePaths(NamedTuple):
    """The paths of a certificate, its key and the CA."""

    certificate: Path
    key: Path
    ca: Path | None
    """The CA that signs the certificates of the other side."""


class CertificateValidity(NamedTuple):
    """The period in which the certificates of a file are accepted."""

    begins: dt.datetime
    ends: dt.datetime


class CertificateStatus(NamedTuple):
    """The validity of the certificates in use, and why newer files were refused, if they were."""

    validities: Mapping[Path, CertificateValidity]
    """The validity of the certificate, and then of the CA, by file."""
    refusal: str
    """Why the files cannot be used as they are now. Empty if they can."""
    further: Mapping[int, CertificateValidity] | None = None
    """The validity of the chain's certificates that not every client needs, by position in the file, from 1."""
    flaw: str = ""
    """Why some clients or nodes refuse the certificate in use. Empty: no reason is known."""


@dataclass(frozen=True, slots=True, eq=False)
class LoadedCertificates:
    """The contents of the files at one time, and the TLS contexts made of them."""

    certificate: bytes
    key: bytes
    ca: bytes | None
    context: ssl.SSLContext
    """The context for asyncio's listeners."""
    optional: ssl.SSLContext
    """The context for asyncio's listeners that also accept clients without a certificate."""
    for_grpc: ssl.SSLContext
    """The context for gRPC's server on the event loop. A client must present a certificate if it is asked for one."""
    for_channels: ssl.SSLContext
    """The context for gRPC's channels on the event loop."""
    validities: Mapping[Path, CertificateValidity]
    further: Mapping[int, CertificateValidity]  # both as in CertificateStatus
    hosts: frozenset[str]
    """Those of the node's advertised hosts for which the certificate is valid."""
    flaws: list[str]
    """Why some clients or nodes refuse the certificate, whatever the time is."""
    roots: Set[Element | None]
    """The names of the CAs that the other side is taken to trust."""


type _Signature = tuple[tuple[int, int, int], ...]
"""A fingerprint of each file, which changes when the file is replaced."""


class CertificateFiles:
    """A listener's certificate files, and their latest usable contents."""

    def __init__(
        self,
        paths: CertificatePaths,
        showing: ssl.VerifyMode = ssl.CERT_REQUIRED,
        *,
        asks_grpc: bool = True,
        is_peer: bool = False,
        hosts: Iterable[str] = (),
    ) -> None:
        """Read the files.

        `showing` says whether clients of asyncio's listeners must present a certificate, and `asks_grpc` whether gRPC
        clients must. Without a CA, no client is asked for one. With `is_peer`, the node presents this certificate to
        other nodes, which have the same CA. `hosts` are the hosts that the node advertises.

        Raises CertificateFileError.
        """
        self._grpc_showing = ssl.CERT_REQUIRED if asks_grpc and paths.ca is not None else ssl.CERT_NONE
        self._paths, self._is_peer, self._hosts = paths, is_peer, frozenset(hosts)
        self._showing = showing if paths.ca is not None else ssl.CERT_NONE
        self._lock = threading.Lock()
        self._refusal = ""
        self._seen: _Signature = self._signature()
        self._identity = self._read(frozenset())  # the certificates in use
        self._offered: LoadedCertificates | None = None
        """The files' contents, if they were read but are not in use. They may become valid later."""
        self._report()

    @property
    def current(self) -> LoadedCertificates:
        """Return the certificates for the next handshake. They are the same object until the files are replaced."""
        with self._lock:
            self._look()
            return self._identity

    def in_use(self) -> CertificateStatus:
        """Check the files, and return the status of the certificates that the next handshake uses."""
        with self._lock:
            self._look()
            if self._offered is not None:
                self._consider(self._offered)
            used = self._identity
            return CertificateStatus(used.validities, self._refusal, used.further, next(iter(used.flaws), ""))

    def _look(self) -> None:
        try:
            self._renew()
        except CertificateFileError as error:
            self._offered = None
            self._refuse(str(error))

    def _renew(self) -> None:
        signature = self._signature()
        if signature == self._seen:
            return
        self._seen, self._offered = signature, None
        certificates = self._read(self._identity.roots)
        if self._signature() != signature:
            self._seen = ()  # being written: the next handshake checks again
            return
        self._consider(certificates)

    def _consider(self, offered: LoadedCertificates) -> None:
        """Use renewed files unless they are worse."""
        if problem := self._newly_invalid(offered) or self._loss(offered):
            self._offered = offered
            self._refuse(problem)
            return
        self._identity, self._offered, self._refusal = offered, None, ""
        self._report()

    def _refuse(self, why: str) -> None:
        if why != self._refusal:
            _log.warning("the new certificate files are refused, and the former ones stay in use: %s", why)
        self._refusal = why

    def _newly_invalid(self, offered: LoadedCertificates) -> str | None:
        """Return which file is not valid now, although the one that it replaces is."""
        for path in offered.validities:
            if (problem := _problem_of_time(offered, path)) and not _problem_of_time(self._identity, path):
                return f"{path} {problem}"
        return None

    def _loss(self, offered: LoadedCertificates) -> str | None:
        """Return in what way the offered files are worse than those in use, or None."""
        path, former = self._paths.certificate, self._identity
        if _problem_of_time(former, path):
            return None  # the certificate in use is not valid now, so any other is as good
        if new_flaws := [flaw for flaw in offered.flaws if flaw not in former.flaws]:
            return new_flaws[0]
        if self._is_peer and not self._refusal_by_peers(former.for_grpc, former.for_channels):
            return self._refusal_by_peers(offered.for_grpc, offered.for_channels)
        if lost := former.hosts - offered.hosts:
            return f"{path} is not valid for the advertised {', '.join(sorted(lost))}, unlike the former one"
        chain = read_all(offered.certificate)
        if not self._is_peer and loses_its_issuer(read_all(former.certificate), chain, former.roots):
            return (
                f"{path} lacks the intermediate certificate that signed it: append that, or the root if there is none"
            )
        return None

    def _refusal_by_peers(self, server: ssl.SSLContext, client: ssl.SSLContext) -> str | None:
        try:
            shake_hands(server, client)
        except ssl.SSLError as error:
            return (
                f"{self._paths.certificate} would be refused by other nodes that have {self._paths.ca}: {_words(error)}"
            )
        return None

    def _report(self) -> None:
        path, used = self._paths.certificate, self._identity
        _log.info("the certificate %s is in use; it ends at %s", path, used.validities[path].ends)
        if used.flaws:
            _log.warning("%s", used.flaws[0])
        elif lacking := ", ".join(sorted(self._hosts - used.hosts)):
            _log.warning(
                "%s is not valid for the advertised %s: only a proxy that ends TLS can serve that", path, lacking
            )

    def _signature(self) -> _Signature:
        try:
            states = [path.stat() for path in self._paths if path is not None]
        except OSError as error:
            self._seen = ()  # the same files may come back
            raise _unreadable(error) from error
        return tuple((state.st_ctime_ns, state.st_size, state.st_ino) for state in states)

    def _read(self, former_roots: Set[Element | None]) -> LoadedCertificates:
        paths = self._paths
        try:
            certificate, key = read_pem(paths.certificate), read_pem(paths.key)
            ca = None if paths.ca is None else read_pem(paths.ca)
        except FileError as error:
            raise CertificateFileError(str(error)) from error
        if not (chain := read_all(certificate)):
            raise CertificateFileError(f"{paths.certificate} has no certificate in PEM")
        if problem := problem_of_chain(certificate):
            raise CertificateFileError(f"{paths.certificate} {problem}")
        # Where client certificates are optional, a CA that gRPC cannot use may still serve the other listeners.
        if self._showing is ssl.CERT_REQUIRED and (problem := problem_of_authorities(ca or b"")):
            raise CertificateFileError(f"{paths.ca} {problem}")
        try:
            context, optional = (_context(paths, key, showing) for showing in (self._showing, _optional(self._showing)))
            for_grpc, for_channels = _context(paths, key, self._grpc_showing), _channel_context(paths, key)
            for_grpc.set_alpn_protocols(["h2"])
            hosts, flaws = self._try(chain[0], key)
        except (OSError, FileError) as error:  # they are read once more, and may be gone by now
            raise CertificateFileError(f"{paths.certificate} or its key or CA cannot be read: {error}") from error
        now = dt.datetime.now(dt.UTC)
        ca = ca and latest_first(ca, now)
        known_roots = {*former_roots, *(one.subject for one in read_all(ca or b"") if one.is_root)}
        roots = roots_of(chain, known_roots, now)
        contexts, validities = (context, optional, for_grpc, for_channels), _validities(paths, chain, roots, ca)
        return LoadedCertificates(certificate, key, ca, *contexts, *validities, hosts, flaws, roots)

    def _try(self, own: Certificate, key: bytes) -> tuple[frozenset[str], list[str]]:
        """Try a handshake in memory. Return the hosts for which the certificate is valid, and its flaws."""
        path = self._paths.certificate
        usages = problem_of_usage(own, "serverAuth"), self._is_peer and problem_of_usage(own, "clientAuth")
        flaws = [f"{path} {problem}" for problem in usages if problem]
        if self._is_peer and (
            refusal := self._refusal_by_peers(*_contexts_ignoring_time(self._paths, key, ssl.CERT_REQUIRED))
        ):
            flaws.append(refusal)
        try:
            # The client trusts the certificate file itself, so only flaws that do not depend on a CA show here.
            peer_view = shake_hands(*_contexts_ignoring_time(self._paths._replace(ca=path), key, ssl.CERT_NONE))
        except ssl.SSLError as error:
            return frozenset(), [*flaws, f"{path} would be refused by clients: {_words(error)}"]
        hosts = frozenset(host for host in self._hosts if is_valid_for(peer_view, host))
        if self._is_peer:
            flaws += [
                f"{path} is not valid for {host}, at which other nodes call this one" for host in self._hosts - hosts
            ]
        return hosts, flaws


def _contexts_ignoring_time(
    paths: CertificatePaths, key: bytes, showing: ssl.VerifyMode
) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the contexts of a server and a client that ignore when certificates begin and end."""
    server, client = _context(paths, key, showing), _channel_context(paths, key)
    server.verify_flags |= _NO_CHECK_TIME
    client.verify_flags |= _NO_CHECK_TIME
    return server, client


def _problem_of_time(certificates: LoadedCertificates, path: Path) -> str | None:
    validity = certificates.validities.get(path)
    return problem_of_time(*validity, dt.datetime.fromtimestamp(agreed_ms() / 1000, dt.UTC)) if validity else None


def _words(error: ssl.SSLError) -> str:
    text = getattr(error, "verify_message", str(error))
    return tls_reason(text) or text


def _optional(showing: ssl.VerifyMode) -> ssl.VerifyMode:
    return ssl.CERT_OPTIONAL if showing is ssl.CERT_REQUIRED else showing


def _context(paths: CertificatePaths, key: bytes, showing: ssl.VerifyMode) -> ssl.SSLContext:
    context = new_context(ssl.PROTOCOL_TLS_SERVER)
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as for gRPC, a CA that is trusted need not be a root
    _load(context, paths, key)
    context.verify_mode = showing
    return context


def _channel_context(paths: CertificatePaths, key: bytes) -> ssl.SSLContext:
    """Return a channel's context, which trusts only the CA. The channel itself checks the server's name."""
    context = new_context(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.set_alpn_protocols(["h2"])
    _load(context, paths, key)
    return context


def _load(context: ssl.SSLContext, paths: CertificatePaths, key: bytes) -> None:
    if b"PRIVATE KEY-----" not in key:
        raise CertificateFileError(f"{paths.key} has no key in PEM")
    if b"ENCRYPTED" in key:
        raise CertificateFileError(f"{paths.key} is encrypted; a node has no password for it")
    certificate = read_pem(paths.certificate)
    try:
        with _system.private_file(certificate) as chain, _system.private_file(key) as private:
            context.load_cert_chain(chain, private)
    except ssl.SSLError as error:
        if problem := problem_of_strength(error) or problem_of_order(certificate):
            raise CertificateFileError(f"{paths.certificate} {problem}") from error
        reason = _REASONS.get(error.reason, "cannot be used with")
        raise CertificateFileError(f"{paths.key} {reason} {paths.certificate}: {error}") from error
    if paths.ca is None:
        return
    try:
        with _system.private_file(read_pem(paths.ca)) as authorities:
            context.load_verify_locations(authorities)
    except ssl.SSLError as error:
        raise CertificateFileError(f"{paths.ca} has no certificates in PEM: {error}") from error


def _validities(
    paths: CertificatePaths, chain: list[Certificate], roots: Set[Element | None], ca: bytes | None
) -> tuple[dict[Path, CertificateValidity], dict[int, CertificateValidity]]:
    """Return the validity of each file, and of the further certificates in the chain."""
    needed, authorities = needed_of(chain, roots, dt.datetime.now(dt.UTC)), read_all(ca or b"")
    of_files = {paths.certificate: CertificateValidity(max(one.begins for one in needed), min(map(end_of, needed)))}
    if paths.ca is not None and authorities:  # while a CA is replaced, the file has both
        of_files.setdefault(paths.ca, CertificateValidity(authorities[0].begins, max(map(end_of, authorities))))
    further = {at: CertificateValidity(one.begins, one.ends) for at, one in enumerate(chain, 1) if one not in needed}
    return of_files, further


def _unreadable(error: OSError) -> CertificateFileError:
    return CertificateFileError(f"{error.filename} cannot be read: {error.strerror}")


# ---- for listeners and channels


class ClientListenerTls:
    """TLS of the listeners for clients."""

    def __init__(self, settings: ClientTlsSettings, hosts: Iterable[str] = ()) -> None:
        """Read the certificate. `hosts` are the hosts advertised to clients. Raises CertificateFileError."""
        self.must_show = settings.client_certificates == "required"
        """Whether clients of asyncio's listeners must show a certificate."""
        self.accepts_all = False
        """Whether those listeners accept clients without a certificate anyway, and check `must_show` themselves."""
        showing = ssl.CERT_REQUIRED if self.must_show else ssl.CERT_OPTIONAL
        self._is_required = settings.client_ca is not None and settings.client_certificates != "none"
        paths = CertificatePaths(settings.certificate, settings.key, settings.client_ca)
        self.files = CertificateFiles(paths, showing, asks_grpc=self._is_required, hosts=hosts)
        self.plaintext = settings.plaintext
        """Whether clients without TLS are served too."""

    def accepting_all(self) -> Self:
        """Return a copy for a listener where only some requests need a certificate."""
        accepting = copy.copy(self)
        accepting.accepts_all = True
        return accepting

    def context(self) -> ssl.SSLContext:
        """Return the TLS context that asyncio's listeners use for the next handshake."""
        certificates = self.files.current
        return certificates.optional if self.accepts_all else certificates.context

    def server(self) -> grpc.ServerCredentials:
        """Return the credentials for a port of a gRPC server."""
        return _server_credentials(self.files, is_required=self._is_required)


class InterNodeTls:
    """TLS between nodes."""

    def __init__(self, settings: PeerTlsSettings, host: str | None = None) -> None:
        """Read the certificate. `host` is the name that other nodes connect to. Raises CertificateFileError."""
        paths = CertificatePaths(settings.certificate, settings.key, settings.ca)
        self.files = CertificateFiles(paths, is_peer=True, hosts=[host] if host else [])
        self._connects = settings.mode != "accepted"  # in that mode, the node accepts TLS but connects without it
        self.plaintext = settings.plaintext
        """Whether peers without TLS are served too."""
        self._made_of: LoadedCertificates | None = None  # the certificates from which the cached `_made` was built
        self._made: grpc.ChannelCredentials

    def server(self) -> grpc.ServerCredentials:
        """Return the credentials for a port of a gRPC server."""
        return _server_credentials(self.files, is_required=True)

    def channel(self) -> grpc.ChannelCredentials | None:
        """Return the credentials for a new channel; the same object until the files were replaced. None: use no TLS.

        Loop thread only.
        """
        if not self._connects:
            return None
        certificates = self.files.current
        if certificates is not self._made_of:
            self._made = grpc.ssl_channel_credentials(certificates.ca, certificates.key, certificates.certificate)
            self._made_of = certificates
            _channel_contexts[self._made] = certificates.for_channels
        return self._made


_channel_contexts: weakref.WeakKeyDictionary[grpc.ChannelCredentials, ssl.SSLContext] = weakref.WeakKeyDictionary()
"""The equivalent context for each channel's credentials, since only grpcio can look into those."""


def channel_context(credentials: grpc.ChannelCredentials) -> ssl.SSLContext:
    """Return the equivalent context for credentials that `InterNodeTls.channel` has made."""
    return _channel_contexts[credentials]


def _server_credentials(files: CertificateFiles, *, is_required: bool) -> grpc.ServerCredentials:
    """Return credentials for one port. `is_required`: whether clients must show a certificate."""
    in_use = files.current

    def changed() -> grpc.ServerCertificateConfiguration | None:
        """Return the new certificates, or None if unchanged. gRPC calls this before each handshake, one at a time."""
        nonlocal in_use
        if files.current is in_use:
            return None
        in_use = files.current
        return _configuration(in_use)

    return grpc.dynamic_ssl_server_credentials(
        _configuration(in_use),
        changed,  # type: ignore[arg-type]  # None is allowed, and means no change; the types do not know it
        is_required,
    )


def _configuration(certificates: LoadedCertificates) -> grpc.ServerCertificateConfiguration:
    return grpc.ssl_server_certificate_configuration([(certificates.key, certificates.certificate)], certificates.ca)
