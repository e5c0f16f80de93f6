"""Naming for certificates: hosts of nodes, names of users, file names, and the settings that refer to them. Pure.

Invariant: each name that is accepted here is valid in a certificate and in a file name, and no two share a file.
"""

import re
import shlex
from collections.abc import Mapping
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

import tomli_w

from penstock.client.certificates.errors import CertificateError

CLIENT_AUTHORITY = "ca"
"""The authority that signs the certificates of users, and those that nodes show to clients."""
NODE_AUTHORITY = "nodes-ca"
"""The authority that signs the certificates that nodes show to each other, and nothing else."""
MAX_NAME = 64
"""The maximum length of a common name in characters (RFC 5280, appendix A.1)."""
MAX_HOST = 253
_LABEL = r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?"
_HOST = re.compile(rf"(?:\*\.)?{_LABEL}(?:\.{_LABEL})*", re.IGNORECASE)
_RESERVED = re.compile(r"(?:nodes-)?ca|(?:node|peer)-\d+|.*-key", re.IGNORECASE)


class NodeHostnames(NamedTuple):
    """A node and the names and addresses at which others reach it."""

    node_id: int
    hosts: tuple[str, ...]
    """If empty, the hosts of the node's current certificate are kept."""


def parse_node(text: str) -> NodeHostnames:
    """Read "1=broker-1.example,10.0.0.1", or "1" alone. Raises CertificateError."""
    node, equals, hosts = text.partition("=")
    if not (node.isascii() and node.isdecimal() and int(node) > 0) or (equals and not hosts):
        raise CertificateError(f"{text!r} is not NODE=HOST,..., for example 1=broker-1.example,10.0.0.1")
    names = tuple(dict.fromkeys(_host(host.strip()) for host in hosts.split(","))) if hosts else ()
    return NodeHostnames(int(node), names)


def _host(text: str) -> str:
    if is_address(text):
        return str(ip_address(text))
    if is_address(text.rpartition(":")[0].strip("[]")) or re.fullmatch(r".+:\d+", text):
        raise CertificateError(f"{text!r} has a port; a certificate is for a host, whatever the port")
    name = text.removesuffix(".")  # certificates have no final dot, and clients ignore it when they compare
    if not _HOST.fullmatch(name) or len(name) > MAX_HOST or name.rpartition(".")[2].isdecimal():
        raise CertificateError(f"{text!r} is neither the name of a host nor an IP address")
    return name


def is_address(host: str) -> bool:
    """Whether it is an IP address."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def check_user(name: str) -> str:
    """Return the name of a user. Raises CertificateError if it cannot be that of a certificate and its file."""
    if not 0 < len(name) <= MAX_NAME:
        raise CertificateError(f"the name of a user has 1 to {MAX_NAME} characters, not {len(name)}")
    if not name.isprintable() or "/" in name or name.startswith(".") or name != name.strip():
        raise CertificateError(f"{name!r} cannot be the name of a user and of a file")
    if _RESERVED.fullmatch(name):
        raise CertificateError(f"{name!r} cannot be the name of a user: {name}.pem is the name of another file")
    return name


def node_file(node_id: int) -> str:
    """Name, without .pem, of the certificate that a node shows to clients."""
    return f"node-{node_id}"


def peer_file(node_id: int) -> str:
    """Name, without .pem, of the certificate that a node shows to other nodes."""
    return f"peer-{node_id}"


# ---- How nodes and programs use the certificates of a folder: settings of nodes, environment of programs.


def node_files(node_id: int) -> tuple[str, ...]:
    """The files that a node needs. The keys of the authorities are not among them."""
    names = (CLIENT_AUTHORITY, NODE_AUTHORITY)
    own = [f"{name}{kind}" for name in (node_file(node_id), peer_file(node_id)) for kind in (".pem", "-key.pem")]
    return (*(f"{name}.pem" for name in names), *own)


def node_settings(folder: Path, node_id: int) -> str:
    """Return the sections [security.tls] and [security.peer_tls] of a node, in TOML."""
    peer_tls = {**_pair(folder, peer_file(node_id)), "ca": str(folder / f"{NODE_AUTHORITY}.pem")}
    comment = (
        "# With client_ca, each gRPC client needs a certificate. Leave it out if some have only a token or a password."
    )
    parts = [
        tomli_w.dumps({"security": {"tls": _pair(folder, node_file(node_id))}}),
        f"{comment}\n",
        tomli_w.dumps({"client_ca": str(folder / f"{CLIENT_AUTHORITY}.pem")}),
        tomli_w.dumps({"security": {"peer_tls": peer_tls}}),
    ]
    return "".join(parts)


def user_environment(folder: Path, user: str) -> dict[str, str]:
    """Return the environment in which programs connect as this user."""
    return {
        "PENSTOCK_TLS_CA": str(folder / f"{CLIENT_AUTHORITY}.pem"),
        "PENSTOCK_TLS_CERTIFICATE": str(folder / f"{user}.pem"),
        "PENSTOCK_TLS_KEY": str(folder / f"{user}-key.pem"),
    }


def exports(environment: Mapping[str, str]) -> list[str]:
    """Return the lines that set these variables in a shell."""
    return [f"export {name}={shlex.quote(value)}" for name, value in environment.items()]


def _pair(folder: Path, name: str) -> dict[str, str]:
    return {"certificate": str(folder / f"{name}.pem"), "key": str(folder / f"{name}-key.pem")}
