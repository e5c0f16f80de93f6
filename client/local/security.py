"""What makes a cluster on this machine secure: its certificates, the settings of its nodes, and how clients connect.

The certificates are in a folder beside the nodes' folders. No other module of the local cluster deals with security.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc

from penstock._listing import without_lazy_imports
from penstock.client.certificates.errors import CertificateError, check_installed
from penstock.client.certificates.names import (
    CLIENT_AUTHORITY,
    NODE_AUTHORITY,
    NodeHostnames,
    node_settings,
    user_environment,
)
from penstock.client.local.plan import ADMINISTRATOR
from penstock.client.security.credentials import credentials_from
lazy from penstock.client.certificates.folder import CertificateFolder, CertificateLifetimes
lazy from penstock.client.certificates.pem import replace_file

__dir__ = without_lazy_imports(globals())

FOLDER = "certificates"
KAFKA_SETTINGS = "kafka.properties"
"""The settings file for Kafka's command line tools, which want a certificate and its key in one file."""
LIFETIME = timedelta(days=365)
"""The lifetime of the certificates. Each start of a node renews them."""
AUTHORITY_LIFETIME = timedelta(days=3650)
_OWN_FILE = re.compile(
    rf"(({CLIENT_AUTHORITY}|{NODE_AUTHORITY}|{ADMINISTRATOR}|(node|peer)-[1-9][0-9]*)(-key)?\.pem"
    rf"|kafka\.pem|{re.escape(KAFKA_SETTINGS)})(\.part)?"
)


def prepare(home: Path, host: str, node_ids: Iterable[int]) -> None:
    """Make or renew the certificates of the cluster in this folder. Raises CertificateError."""
    check_installed()
    now, path = datetime.now(UTC).replace(microsecond=0), (home / FOLDER).absolute()
    if any(file.suffix != ".part" for file in _with_own_names(path)) and not _is_own(path):
        raise CertificateError(f"{path} has other certificates or settings; move them away, or choose another folder")
    with suppress(OSError):  # the next line reports it
        path.mkdir(parents=True, exist_ok=True)
    replace_file(path / KAFKA_SETTINGS, _kafka_settings(path).encode(), 0o600)  # it comes first: see _is_own
    folder = CertificateFolder(path, now, CertificateLifetimes(LIFETIME, AUTHORITY_LIFETIME))
    folder.add([NodeHostnames(node_id, (host,)) for node_id in node_ids], [ADMINISTRATOR])
    key_and_certificate = (path / f"{ADMINISTRATOR}-key.pem").read_bytes() + (
        path / f"{ADMINISTRATOR}.pem"
    ).read_bytes()
    replace_file(path / "kafka.pem", key_and_certificate, 0o600)


def _with_own_names(folder: Path) -> list[Path]:
    """Return the files that have a name which `prepare` uses. The settings are last, as they vouch for the others."""
    files = (path for path in folder.glob("*") if _OWN_FILE.fullmatch(path.name))
    return sorted(files, key=lambda path: path.name == KAFKA_SETTINGS)


def _is_own(folder: Path) -> bool:
    """`penstock certificates create` writes the same names for a real cluster, but no settings that name kafka.pem."""
    settings = folder / KAFKA_SETTINGS
    return settings.is_file() and f"{FOLDER}/kafka.pem".encode() in settings.read_bytes()


def remove_certificates(home: Path) -> None:
    """Remove the files that `prepare` has written, and their folder unless it has others."""
    folder = home / FOLDER
    if not _is_own(folder):
        return
    for path in _with_own_names(folder):
        path.unlink()
    with suppress(OSError):
        folder.rmdir()


def _kafka_settings(folder: Path) -> str:
    settings = {
        "security.protocol": "SSL",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": folder / "ca.pem",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": folder / "kafka.pem",
    }
    return "".join(f"{name}={value}\n" for name, value in settings.items())


def settings_of(home: Path, node_id: int) -> str:
    """Return the security sections of a node's configuration file, in TOML."""
    return node_settings((home / FOLDER).absolute(), node_id)


def client_environment(home: Path) -> dict[str, str]:
    """Return the environment variables with which clients connect."""
    return user_environment((home / FOLDER).absolute(), ADMINISTRATOR)


def credentials(home: Path) -> grpc.ChannelCredentials | None:
    """Return the credentials of a client. Raises InvalidRequestError."""
    return credentials_from(client_environment(home))
