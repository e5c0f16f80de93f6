"""Keeps a protobuf message in a file, for state that a node can do without. A damaged file counts as empty."""

import zlib
from contextlib import suppress
from pathlib import Path

from google.protobuf.message import Message

from penstock import _system


def load_message[M: Message](path: Path, kind: type[M]) -> M:
    """Read the file. One that is missing or damaged gives an empty message."""
    # The file is a CRC-32 of 4 bytes, then the message. The CRC starts from 1, so a file of zeros is not valid.
    with suppress(OSError):
        if (content := path.read_bytes())[:4] == zlib.crc32(content[4:], 1).to_bytes(4):
            return kind.FromString(content[4:])
    return kind()


def save_message(path: Path, message: Message) -> None:
    """Replace the file. Raises OSError."""
    with path.with_suffix(".new").open("wb") as file:
        file.write(zlib.crc32(body := message.SerializeToString(), 1).to_bytes(4) + body)
        file.flush()
        _system.sync_file(file.fileno())
    path.with_suffix(".new").replace(path)
