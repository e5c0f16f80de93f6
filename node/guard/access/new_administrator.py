"""Recovery when all administrators are lost: anyone who can write to a node's data directory can name a new one.

Until the node has added the user to the metadata, a file there holds the user's name and the hash of its token.
"""

import os
import secrets
from pathlib import Path

from google.protobuf.message import DecodeError

from penstock import _system
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.guard.access.identity import ID_BYTES, SECRET_BYTES, hash_of, token_text

FILE = "new-administrator"
COMMAND = "penstockd add-administrator"
LIFETIME_MS = 24 * 3_600_000
"""The lifetime of the token. It is meant only for creating a lasting one."""


def request_administrator(data_dir: Path, user: str, now_ms: int) -> str:
    """Ask the node to make a user an administrator. Return its new token, which is not stored. Raises OSError."""
    token_id = secrets.token_hex(ID_BYTES)
    text = token_text(token_id, secrets.token_bytes(SECRET_BYTES))
    token = metadata.TokenRecord(
        token_id=token_id, hash=hash_of(text), created_ms=now_ms, expires_ms=now_ms + LIFETIME_MS, description=COMMAND
    )
    temporary = data_dir / f"{FILE}.{token_id}"
    with temporary.open("xb") as file:
        os.fchmod(file.fileno(), 0o644)  # root may write it for the node's user, and it has no secret
        file.write(metadata.UserChange(name=user, administrator=True, put_tokens=[token]).SerializeToString())
        file.flush()
        _system.sync_file(file.fileno())
    temporary.replace(data_dir / FILE)
    return text


def requested_administrator(data_dir: Path) -> metadata.UserChange | None:
    """Return the pending request for an administrator, or None. Raises OSError."""
    try:
        return metadata.UserChange.FromString((data_dir / FILE).read_bytes())
    except FileNotFoundError:
        return None
    except DecodeError as error:
        raise OSError("it is damaged; delete it") from error
