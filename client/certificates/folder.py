"""The folder of `penstock certificates create`: two authorities, and a certificate with its key for each node and user.

Invariants: only certificates that these authorities have signed are ever replaced. A renewed certificate keeps its key,
so a program that reads the two files one after the other never gets two that do not match.
"""

import re
from collections.abc import Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric import ec

from penstock.client.certificates.authority import (
    FOR_CLIENTS,
    FOR_SERVERS,
    CertificateAuthority,
    CertificateRequest,
    issue,
    make_authority,
    new_key,
)
from penstock.client.certificates.errors import CertificateError
from penstock.client.certificates.names import (
    CLIENT_AUTHORITY,
    NODE_AUTHORITY,
    NodeHostnames,
    check_user,
    node_file,
    peer_file,
)
from penstock.client.certificates.pem import (
    common_name,
    hosts_of,
    read_certificates,
    read_key,
    write_certificate,
    write_key,
)

THIS_MACHINE = ("localhost", "127.0.0.1", "::1")
"""These hosts are in each certificate shown to clients, so that programs on the node's machine can connect too."""
_TITLES = {CLIENT_AUTHORITY: "Penstock CA", NODE_AUTHORITY: "Penstock nodes CA"}
_SUFFIX, _KEY = ".pem", "-key.pem"


class CertificateLifetimes(NamedTuple):
    """The periods for which certificates and authorities are valid."""

    certificate: timedelta
    authority: timedelta


class CertificateFolder:
    """A folder with two authorities, and the certificates and keys that they have issued."""

    def __init__(self, path: Path, now: datetime, lifetimes: CertificateLifetimes) -> None:
        self._path = path
        self._now = now
        self._lifetimes = lifetimes
        self._written: list[Path] = []
        self.renewed: set[Path] = set()
        """Those of the written certificates that have replaced a former one."""

    def add(self, nodes: Sequence[NodeHostnames], users: Sequence[str]) -> list[Path]:
        """Make or renew the certificates of these nodes and users; without any, renew all.

        Return the certificates that were written. Raises CertificateError.
        """
        if not nodes and not users:
            nodes, users = self._present()
        with_hosts = [NodeHostnames(node_id, hosts or self._hosts_of(node_id)) for node_id, hosts in nodes]
        for user in users:
            check_user(user)
        try:
            self._path.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise CertificateError(f"cannot make the folder {self._path}: {error.strerror or error}") from error
        client_ca, peer_ca = self._authority(CLIENT_AUTHORITY), self._authority(NODE_AUTHORITY)
        for node_id, hosts in with_hosts:
            name = node_file(node_id)
            client_hosts = tuple(dict.fromkeys((*hosts, *THIS_MACHINE)))
            self._issue(client_ca, name, CertificateRequest(name, client_hosts, [FOR_SERVERS]))
            self._issue(peer_ca, peer_file(node_id), CertificateRequest(name, hosts, [FOR_SERVERS, FOR_CLIENTS]))
        for user in users:
            self._issue(client_ca, user, CertificateRequest(user, (), [FOR_CLIENTS]))
        return self._written

    def _present(self) -> tuple[list[NodeHostnames], list[str]]:
        """Find the nodes and users whose certificates were signed here."""
        authority = self._file(CLIENT_AUTHORITY)
        if not authority.exists():
            return [], []
        signer = read_certificates(authority)[0].subject
        keys = [path.name.removesuffix(_KEY) for path in sorted(self._path.glob(f"*{_KEY}"))]
        names = [name for name in keys if name not in _TITLES and self._file(name).exists()]
        names = [name for name in names if read_certificates(self._file(name))[0].issuer == signer]
        nodes = [int(match[1]) for name in names if (match := re.fullmatch(r"node-(\d+)", name))]
        return [NodeHostnames(node_id, ()) for node_id in nodes], [n for n in names if not re.fullmatch(r"node-\d+", n)]

    def _hosts_of(self, node_id: int) -> tuple[str, ...]:
        """Return the hosts in a node's current certificate. Its peer certificate has only the hosts that were given."""
        path = self._file(peer_file(node_id))
        if not path.exists():
            raise CertificateError(
                f"node {node_id} has no certificate yet: name its host, as in --node {node_id}=broker-1.example"
            )
        return hosts_of(read_certificates(path)[0])

    def _authority(self, name: str) -> CertificateAuthority:
        """Load an authority, or create it. One recreated from its old key has the same name, so its signatures hold."""
        path, key_path = self._file(name), self._key_file(name)
        if not path.exists():
            key = self._key_of(name)
            authority = make_authority(_TITLES[name], key, self._now, self._lifetimes.authority)
            write_certificate(path, authority.certificate)
            self._written.append(path)
            return authority
        certificate = read_certificates(path)[0]
        if not key_path.exists():
            raise CertificateError(f"{key_path} is missing: nothing can be signed without the key of {path}")
        key = read_key(key_path)
        if certificate.public_key() != key.public_key():
            raise CertificateError(f"{key_path} is not the key of {path}")
        if certificate.not_valid_after_utc <= self._now:
            raise CertificateError(
                f"{path} has expired; delete it, but not its key, and try again. Nodes and clients need the new one"
            )
        return CertificateAuthority(certificate, key)

    def _issue(self, authority: CertificateAuthority, name: str, request: CertificateRequest) -> None:
        path = self._file(name)
        if path.exists():
            existing = read_certificates(path)[0]
            if existing.issuer != authority.certificate.subject:
                raise CertificateError(f"{path} was not signed by this folder's CA; move it away to replace it")
            if common_name(existing) != request.name:  # not all file systems distinguish `Alice` and `alice`
                raise CertificateError(f"{path} is the certificate of {common_name(existing)!r}, not {request.name!r}")
            if path not in self._written:
                self.renewed.add(path)
        key = self._key_of(name).public_key()
        write_certificate(path, issue(authority, request, key, self._now, self._lifetimes.certificate))
        self._written.append(path)

    def _key_of(self, name: str) -> ec.EllipticCurvePrivateKey:
        path = self._key_file(name)
        if path.exists():
            return read_key(path)
        key = new_key()
        write_key(path, key)
        return key

    def _file(self, name: str) -> Path:
        return self._path / f"{name}{_SUFFIX}"

    def _key_file(self, name: str) -> Path:
        return self._path / f"{name}{_KEY}"
