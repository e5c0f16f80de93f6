"""Penstock's extras: the command that installs them, and whether the libraries of `node` are there."""

from importlib.util import find_spec

NODE = (
    *("pysyncobj", "lmdb", "uvloop", "grpc_health", "grpc_reflection", "h11", "prometheus_client"),
    *("jsonschema_rs", "referencing", "cryptography", "jwt", "re2"),
)
"""The modules of what pyproject.toml lists for it."""


def install_command(extras: str) -> str:
    """Return the command as docs/install.md writes it. It has a path, because Penstock is on no package index."""
    return f"pip install '/path/to/penstock[{extras}]'"


def why_no_node() -> str | None:
    """Return what a node lacks here, and how to get it. None: nothing."""
    missing = ", ".join(name for name in NODE if find_spec(name) is None)
    text = f"the server's dependencies are not installed ({missing}); run: {install_command('node')}"
    return text if missing else None
