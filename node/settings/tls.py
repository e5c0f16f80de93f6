"""The settings of TLS: the tables [security.tls] and [security.peer_tls] of a node's configuration file.

This module opens no files: the certificates are loaded when the node starts (network/tls). Their paths keep their
symbolic links, because the tool that renews certificates may replace the links.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

SHOWING = ("required", "none")  # the values of `client_certificates`
MODES = ("required", "used", "accepted")


@dataclass(frozen=True, slots=True)
class ClientTlsSettings:
    """TLS of the listeners for clients."""

    certificate: Path
    """The PEM file with the certificate and its chain."""
    key: Path
    client_ca: Path | None = None
    """The CA that signs the certificates of clients. With None, no client is asked for one."""
    client_certificates: str | None = None
    """Whether clients must present one. With None, gRPC clients must (gRPC cannot just ask), and others may."""
    plaintext: bool = False
    """Whether clients without TLS are served too."""

    def requires_certificate(self, *, is_grpc: bool) -> bool:
        """Return whether only clients with a certificate are served, at a port of gRPC or at any other."""
        if self.client_ca is None or self.plaintext:
            return False
        return self.client_certificates == "required" or (is_grpc and self.client_certificates is None)


@dataclass(frozen=True, slots=True)
class PeerTlsSettings:
    """TLS between nodes."""

    certificate: Path
    """The PEM file with the certificate and its chain. The node presents it as a server and as a client."""
    key: Path
    ca: Path
    """The CA that signs the certificates of nodes."""
    names: tuple[str, ...] = ()
    """A peer's certificate must have one of these names. If empty, any certificate of `ca` is a node's."""
    mode: str = "required"
    """"required"; "used" also accepts peers without TLS; "accepted" does too, and connects to others without TLS."""

    @property
    def plaintext(self) -> bool:
        """Whether peers without TLS are served too."""
        return self.mode != "required"


class ConfigReader(Protocol):
    """The reader of the configuration file. It builds the error messages, which name the file and the key."""

    path: Path

    def problem(self, key: str, text: str) -> Exception:
        """Return the error about a key."""

    def known(self, table: Mapping[str, Any], names: Mapping[str, type], prefix: str = "") -> None:
        """Refuse unknown keys and values of other types."""


def client_tls(reader: ConfigReader, security: Mapping[str, Any]) -> ClientTlsSettings | None:
    """Parse the table [security.tls]. Return None if the file has no such table."""
    if "tls" not in security:
        return None
    prefix, table = "security.tls.", security["tls"]
    names = {"certificate": str, "key": str, "client_ca": str, "client_certificates": str, "plaintext": bool}
    reader.known(table, names, prefix)
    client_certificates = table.get("client_certificates")
    _check_choice(reader, prefix + "client_certificates", client_certificates, SHOWING)
    if client_certificates is not None and "client_ca" not in table:
        raise reader.problem(prefix + "client_certificates", "has no effect without client_ca")
    return ClientTlsSettings(
        certificate=_file(reader, table, prefix, "certificate"),
        key=_file(reader, table, prefix, "key"),
        client_ca=_file(reader, table, prefix, "client_ca") if "client_ca" in table else None,
        client_certificates=client_certificates,
        plaintext=table.get("plaintext", False),
    )


def peer_tls(reader: ConfigReader, security: Mapping[str, Any]) -> PeerTlsSettings | None:
    """Parse the table [security.peer_tls]. Return None if the file has no such table."""
    if "peer_tls" not in security:
        return None
    prefix, table = "security.peer_tls.", security["peer_tls"]
    reader.known(table, {"certificate": str, "key": str, "ca": str, "names": list, "mode": str}, prefix)
    _check_choice(reader, prefix + "mode", table.get("mode"), MODES)
    names = table.get("names", [])
    if "names" in table and (not names or not all(isinstance(name, str) and name for name in names)):
        raise reader.problem(prefix + "names", f"must be a list of names, not {names!r}")
    return PeerTlsSettings(
        certificate=_file(reader, table, prefix, "certificate"),
        key=_file(reader, table, prefix, "key"),
        ca=_file(reader, table, prefix, "ca"),
        names=tuple(names),
        mode=table.get("mode", MODES[0]),
    )


def _file(reader: ConfigReader, table: Mapping[str, Any], prefix: str, key: str) -> Path:
    if not table.get(key):
        raise reader.problem(prefix + key, "is required and missing")
    return (reader.path.parent / str(table[key])).absolute()


def _check_choice(reader: ConfigReader, key: str, value: str | None, choices: tuple[str, ...]) -> None:
    if value is not None and value not in choices:
        raise reader.problem(key, f"is {value!r}, not one of {', '.join(choices)}")
