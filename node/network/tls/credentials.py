"""What listeners and gRPC's channels need for TLS, from files that may be replaced at any time."""

import copy
import ssl
from typing import Self

import grpc

from penstock.node.network.tls.files import CertificateFiles, Identity, Paths
from penstock.node.settings.tls import ClientTls, PeerTls


class ClientSecurity:
    """TLS of the listeners for clients."""

    def __init__(self, settings: ClientTls) -> None:
        """Read the certificate. Raises CertificateError."""
        self.must_show = settings.client_certificates == "required"
        """Whether clients of asyncio's listeners must show a certificate."""
        self.admits_all = False
        """Whether they let in clients without one nevertheless, and check `must_show` themselves."""
        showing = ssl.CERT_REQUIRED if self.must_show else ssl.CERT_OPTIONAL
        self.files = CertificateFiles(Paths(settings.certificate, settings.key, settings.client_ca), showing)
        self.plaintext = settings.plaintext
        """Whether clients without TLS are served too."""
        self._is_required = settings.client_ca is not None and settings.client_certificates != "none"

    def admitting_all(self) -> Self:
        """Return the same for a listener where only some requests need a certificate."""
        admitting = copy.copy(self)
        admitting.admits_all = True
        return admitting

    def context(self) -> ssl.SSLContext:
        """Return what asyncio's listeners use for the next handshake."""
        identity = self.files.current
        return identity.optional if self.admits_all else identity.context

    def server(self) -> grpc.ServerCredentials:
        """Return the credentials for a port of a gRPC server."""
        return _server_credentials(self.files, is_required=self._is_required)


class PeerSecurity:
    """TLS between nodes."""

    def __init__(self, settings: PeerTls) -> None:
        """Read the certificate. Raises CertificateError."""
        self.files = CertificateFiles(Paths(settings.certificate, settings.key, settings.ca))
        self._connects = settings.mode != "accepted"
        self.plaintext = settings.plaintext
        """Whether peers without TLS are served too."""
        self._made_of: Identity | None = None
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
        identity = self.files.current
        if identity is not self._made_of:
            self._made = grpc.ssl_channel_credentials(identity.ca, identity.key, identity.certificate)
            self._made_of = identity
        return self._made


def _server_credentials(files: CertificateFiles, *, is_required: bool) -> grpc.ServerCredentials:
    """Return credentials for one port. `is_required`: whether clients must show a certificate."""
    in_use = files.current

    def changed() -> grpc.ServerCertificateConfiguration | None:
        """Return what to use from now on. gRPC asks before each handshake, one at a time. None: nothing has changed."""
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


def _configuration(identity: Identity) -> grpc.ServerCertificateConfiguration:
    return grpc.ssl_server_certificate_configuration([(identity.key, identity.certificate)], identity.ca)
