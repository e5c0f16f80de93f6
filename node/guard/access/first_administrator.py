"""The first administrator of a cluster, named when its nodes are formatted.

Until the node has added the user to the metadata, a file in its data directory holds the user's name and the hash of
its token.
"""

import os
import re
import secrets
from pathlib import Path

from google.protobuf.message import DecodeError

from penstock import _system
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.guard.access.identity import ID_BYTES, PREFIX, SECRET_BYTES, hash_of, token_text
from penstock.protocol.text_files import FileError, read_text

FILE = "first-administrator"
_TOKEN = re.compile(PREFIX + r"[0-9a-f]{16}_[A-Za-z0-9_-]{43,128}")


def read_token(path: Path) -> str:
    """Return a token that the operator has made. Raises FileError, which never has the token in it."""
    text = read_text(path).strip()
    if not _TOKEN.fullmatch(text):
        raise FileError(path, f"has no token; make one: echo {PREFIX}$(openssl rand -hex 8)_$(openssl rand -hex 32)")
    return text


def name_administrator(data_dir: Path, user: str, now_ms: int, text: str | None = None) -> str:
    """Record the first administrator. Return its token, which is not stored. Raises OSError.

    `text` is a token from `read_token`. Without it, a new one is made.
    """
    text = text or token_text(secrets.token_hex(ID_BYTES), secrets.token_bytes(SECRET_BYTES))
    token_id = text.removeprefix(PREFIX).partition("_")[0]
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
    """Return the administrator that the cluster has not been told about yet, or None."""
    try:
        return metadata.UserChange.FromString((data_dir / FILE).read_bytes())
    except FileNotFoundError, DecodeError:
        return None


def forget_administrator(data_dir: Path) -> None:
    """Remove the file, after the cluster was told."""
    (data_dir / FILE).unlink(missing_ok=True)
