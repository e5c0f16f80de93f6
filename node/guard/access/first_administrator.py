"""The first administrator of a cluster, named when its nodes are formatted.

Until the node has told the cluster, a file in its data directory has the user's name and the hash of its token.
"""

import os
import secrets
from pathlib import Path

from google.protobuf.message import DecodeError

from penstock import _system
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.guard.access.identity import ID_BYTES, SECRET_BYTES, hash_of, token_text

FILE = "first-administrator"


def name_administrator(data_dir: Path, user: str, now_ms: int) -> str:
    """Write down who the first administrator is. Return its token, which is not stored. Raises OSError."""
    token_id = secrets.token_hex(ID_BYTES)
    text = token_text(token_id, secrets.token_bytes(SECRET_BYTES))
    token = metadata.TokenRecord(
        token_id=token_id, hash=hash_of(text), created_ms=now_ms, description="made when the cluster was founded"
    )
    change = metadata.UserChange(name=user, administrator=True, put_tokens=[token])
    descriptor = os.open(data_dir / FILE, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(change.SerializeToString())
        file.flush()
        _system.sync_file(file.fileno())
    return text


def named_administrator(data_dir: Path) -> metadata.UserChange | None:
    """Return the user that the cluster has not been told of yet. None: there is nothing to tell."""
    try:
        return metadata.UserChange.FromString((data_dir / FILE).read_bytes())
    except (FileNotFoundError, DecodeError):
        return None


def forget_administrator(data_dir: Path) -> None:
    """Remove the file, after the cluster was told."""
    (data_dir / FILE).unlink(missing_ok=True)
