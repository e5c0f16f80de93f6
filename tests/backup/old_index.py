"""Writes indexes of tiers in format 1, as versions up to 0.18 did. The layout is spelled out here once more."""

import struct

from penstock.backup.formats.backup_format import name_of
from penstock.backup.formats.tier_format import NO_NONCE


def index_object(name, entries, nonce=NO_NONCE):
    """Return the path and the content of an index. It has only segments with objects of their own."""
    rows = b"".join(struct.pack(">qqqqiIII16s32s", *entry[:10]) for entry in entries)
    content = b"Penstock tier index 1\n" + nonce + rows
    return name._replace(is_index=True).path(name_of(content)), content
