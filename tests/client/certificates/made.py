"""Certificates as `penstock certificates create` makes them, and servers that use them."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc

from penstock.client.certificates.folder import CertificateFolder, CertificateLifetimes
from penstock.client.certificates.names import NodeHostnames

NOW = datetime.now(UTC).replace(microsecond=0)
DAYS = 30
LIFETIMES = CertificateLifetimes(timedelta(days=DAYS), timedelta(days=10 * DAYS))


def certificates(folder: Path, *users: str, at: datetime = NOW, hosts: tuple[str, ...] = ("localhost",)) -> Path:
    """Make the certificates of node 1 and of these users."""
    CertificateFolder(folder, at, LIFETIMES).add([NodeHostnames(1, hosts)], users)
    return folder


def server_credentials(folder: Path, *, of_clients: Path | None = None) -> grpc.ServerCredentials:
    """Return how a server uses them. `of_clients`: clients need a certificate that was signed in this folder."""
    pair = [(folder / f"node-1{kind}.pem").read_bytes() for kind in ("-key", "")]
    authorities = None if of_clients is None else (of_clients / "ca.pem").read_bytes()
    return grpc.ssl_server_credentials([(pair[0], pair[1])], authorities, of_clients is not None)
