"""Makes the state store of format 6 from a store of format 3 to 5. The time depends on logs and producers, not batches.

The batches stay where they are: each log gets one block that names the legacy file. Checkpoints move them later.
"""

import struct
from collections.abc import Iterator
from typing import Any

import lmdb

from penstock.storage import layout
from penstock.storage.block_rows import BlockRows
from penstock.storage.blocks import LEGACY, Block
from penstock.storage.layout import LOCAL, LogRow
from penstock.storage.rows import Rows
from penstock.storage.types import LogState, PartitionKey

# Topic id, index, data id; the ten fields of LogState; end position, running maximum of the timestamps, bytes since the
# last row of `times`, rewritten end, cuts. The open transactions follow.
_LOG = struct.Struct(">16sIIqqqiiQqQqqQqQqI")
_KEPT = (b"cluster_id", b"node_id", b"store_id", b"next_id", b"start_ids")
_COPIED = ("epochs", "producers", "known", *layout.TRANSACTION_DATABASES)
_PRODUCER_TIME = struct.Struct(">4xq")


def copy_state(old: Any, new: Rows) -> bool:
    """Fill a new state store from the open LMDB environment of an old store. Return whether logs have batches there.

    Raises DamagedStoreError.
    """
    spaces = {name: _space(old, name) for name in ("store", "partitions", *_COPIED)}
    with old.begin(buffers=True) as txn:
        rows = Rows(txn, spaces)
        for name in _KEPT:
            if (body := rows.get("store", name)) is not None:
                new.put("store", name, body)
        blocks = BlockRows(new, {})
        datas = {_copy_log(key, body, new, blocks) for key, body in rows.all("partitions")}
        blocks.flush()
        for space in _COPIED:
            if spaces[space] is not None:
                _put_all(new, space, _live_rows(rows, space, datas))
    _index(new)
    return bool(blocks.changed)


def _space(old: Any, name: str) -> Any:
    try:
        return old.open_db(name.encode(), create=False)
    except lmdb.NotFoundError:
        if name not in layout.TRANSACTION_DATABASES:  # format 3 has none
            raise
        return None


def _copy_log(key: bytes, body: bytes, new: Rows, blocks: BlockRows) -> bytes:
    """Return the beginning of the keys of its data."""
    fields = _LOG.unpack_from(body)
    data, state = fields[2], LogState(*fields[3:13])
    end_position, max_timestamp_ms, _, rewritten_end, cuts = fields[13:]
    transactions = layout.unpack_open(body[_LOG.size :])
    row = LogRow(PartitionKey(*fields[:2]), data, state, end_position, rewritten_end, cuts, transactions)
    new.put("partitions", key, layout.pack_log(row, 0))
    if state.first_offset < state.log_end_offset:
        blocks.put(data, Block(state.first_offset, state.log_end_offset, LEGACY, max_so_far_ms=max_timestamp_ms))
        blocks.note_length(data, LEGACY, state.size_bytes)
    if state.first_offset:  # aborted transactions below it may not have been deleted yet
        new.put("garbage", LOCAL.pack(data), layout.U64.pack(state.first_offset))
    return LOCAL.pack(data)


def _live_rows(rows: Rows, space: str, datas: set[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the checked rows of logs that exist. Checks that none is missing."""
    count, before = 0, b""
    with rows.txn.cursor(rows.databases[space]) as cursor:
        for found, row in cursor:
            key = bytes(found[: 2 * layout.MARKER_KEY.size])
            layout.unseal(key, row)
            if key <= before:
                raise layout.damaged(f"key {key.hex()} comes after {before.hex()}")
            count, before = count + 1, key
            if key[: LOCAL.size] in datas:
                yield key, bytes(row)
    if count != rows.txn.stat(rows.databases[space])["entries"]:
        raise layout.damaged(f"rows of {space} are missing")


def _index(new: Rows) -> None:
    """Fill the key spaces that older formats did not have."""
    with new.txn.cursor(new.databases["producers"]) as cursor:
        times = ((_PRODUCER_TIME.unpack_from(row, layout.CRC_BYTES)[0], bytes(key)) for key, row in cursor)
        expiry = sorted(layout.expiry_key(time_ms, *layout.read_producer_key(key)) for time_ms, key in times)
    with new.txn.cursor(new.databases["aborted"]) as cursor:
        places = map(layout.MARKER_KEY.unpack, cursor.iternext(values=False))
        aborts = sorted(layout.MARKER_KEY.pack(data, marker, producer) for data, producer, marker in places)
    for space, keys in (("expiry", expiry), ("aborts", aborts)):
        _put_all(new, space, ((key, layout.seal(key, b"")) for key in keys))


def _put_all(new: Rows, space: str, rows: Iterator[tuple[bytes, bytes]]) -> None:
    with new.txn.cursor(new.databases[space]) as cursor:
        cursor.putmulti(rows, append=True)
