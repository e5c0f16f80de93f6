"""Warnings that a process and all its forked children log once between them, as a worker replaces its children."""

import hashlib
import mmap

from penstock.client.celery.log import LOG

SLOTS, DIGEST_BYTES = 4_096, 8
LOGGED = mmap.mmap(-1, SLOTS * DIGEST_BYTES)
"""The digests of the warnings, in memory that forks share. One that loses its slot to another is logged again."""


def warn_once_for_all(text: str, key: str | None = None) -> None:
    """Log a warning, unless one with this key, or else this text, was logged."""
    digest = hashlib.sha256((key or text).encode(errors="replace")).digest()[:DIGEST_BYTES]
    start = int.from_bytes(digest) % SLOTS * DIGEST_BYTES
    if LOGGED[start : start + DIGEST_BYTES] != digest:
        LOGGED[start : start + DIGEST_BYTES] = digest
        LOG.warning("%s", text)
