"""The transactions of a log: those that are open, and those that were aborted (rule 36).

The open ones are in the log's row (its stored state). Of those that ended, only the aborted ones are kept, in the LMDB
key space `aborted`, by producer and marker offset. A producer has at most one open transaction in a log. So the
producer's first abort marker after a batch tells whether the batch was aborted.

Invariants: `aborted` has one row for each abort marker that has been checkpointed; later ones are in the memtable.
`aborted` and `aborted_known` have the same keys. A transaction counts as committed only if both say so. Otherwise a
damaged page that hides a row would show its records.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Callable, Iterator, Mapping
from itertools import islice

from penstock.protocol.batch import BatchHeader
from penstock.protocol.markers import is_commit
from penstock.storage import layout
from penstock.storage.layout import MAX_OPEN_TRANSACTIONS, BatchHead
from penstock.storage.memtable import Memtable
from penstock.storage.producers import ProducerState
from penstock.storage.rows import ChecksummedRows
from penstock.storage.types import LogBatch, OpenTransaction, TransactionEnd

type Open = Mapping[int, OpenTransaction]
"""The open transactions by producer id."""
_PREFIX = layout.MARKER_KEY.size - layout.U64.size


def follow(added: Memtable, known: Open, batch: LogBatch) -> tuple[Open, int]:
    """Return the open transactions after a transactional batch or a marker, and where its transaction began.

    `known` has those that were open before. A marker ends exactly its epoch's transaction. If that one is not open,
    the marker ends nothing.
    """
    header, base = batch.header, batch.base_offset
    transaction = known.get(header.producer_id)
    first_offset = (
        transaction.first_offset
        if transaction is not None and transaction.producer_epoch == header.producer_epoch
        else base
    )
    if header.control:
        if not is_commit(header):
            added.aborts.setdefault(header.producer_id, []).append((base, first_offset))
        return (_without(known, header.producer_id), first_offset) if first_offset < base else (known, first_offset)
    if transaction is not None:
        return known, first_offset
    if len(known) >= MAX_OPEN_TRANSACTIONS:
        raise OverflowError(f"more than {MAX_OPEN_TRANSACTIONS} transactions are open in one partition")
    return {**known, header.producer_id: OpenTransaction(header.producer_id, header.producer_epoch, base)}, first_offset


def unfollow(known: Open, base: int, head: BatchHead, heads_from: Callable[[int], Iterator[BatchHead]]) -> Open:
    """Undo `follow` for the log's last batch, which is being truncated. `head` is that batch's metadata.

    `heads_from` gives the batches that stay, from an offset on.

    Compaction rewrites a marker after the batches of its transaction, so that nothing is undecided without it. But
    their step may have been refused. Then the transaction is open again.
    """
    header = head.header
    transaction = known.get(header.producer_id)
    if not header.control:
        return known if transaction is None or transaction.first_offset < base else _without(known, header.producer_id)
    first_offset = layout.unpack_marker_undo(head.undo)[1] if head.undo else base
    # A later transaction still counts as open if its first batch was given up (rule 77). This one takes its place.
    if first_offset == base or (transaction is not None and transaction.first_offset < base):
        return known
    is_rewritten = head.tombstones_since_ms != layout.NO_TIME
    if is_rewritten and not any(is_of_transaction(other.header, header) for other in heads_from(first_offset)):
        return known
    return {**known, header.producer_id: OpenTransaction(header.producer_id, header.producer_epoch, first_offset)}


def is_of_transaction(header: BatchHeader, marker: BatchHeader) -> bool:
    """Return whether a batch is data of the transaction that the marker ends."""
    same = (header.producer_id, header.producer_epoch) == (marker.producer_id, marker.producer_epoch)
    return same and header.transactional and not header.control


def is_aborted(rows: ChecksummedRows, data: int, producer_id: int, base_offset: int) -> bool | None:
    """Whether its producer's next stored abort includes a transactional batch. None if there is no such abort.

    Raises DamagedStoreError.
    """
    first_offset = next_aborted(rows, data, producer_id, base_offset)
    return None if first_offset is None else first_offset <= base_offset


def next_aborted(rows: ChecksummedRows, data: int, producer_id: int, offset: int) -> int | None:
    """Return where the transaction of a producer's next stored abort began, if any. Raises DamagedStoreError."""
    key = layout.marker_key(data, producer_id, offset)
    row, known = (next(islice(rows.scan(space, key), 1), None) for space in layout.TRANSACTION_DATABASES)
    if (row and row[0]) != (known and known[0]):
        raise layout.damaged(f"the row of an aborted transaction after key {key.hex()} is missing")
    if row is None or row[0][:_PREFIX] != key[:_PREFIX]:
        return None
    return int(layout.U64.unpack(layout.unseal(*row))[0])


def ended_by(marker: BatchHeader, before: ProducerState | None) -> TransactionEnd | None:
    """Return what a marker has ended, or None if no batch of it is known. `before` is the producer's prior state."""
    if before is None or not before.batches or before.producer_epoch != marker.producer_epoch:
        return None
    return TransactionEnd(marker.producer_epoch, is_commit(marker), before.batches[-1].last_sequence)


def is_last_marker(header: BatchHeader, producer_id: int, state: ProducerState) -> bool:
    """Whether this marker has left its producer in this state."""
    return header.control and (header.producer_id, header.producer_epoch + 1) == (producer_id, state.producer_epoch)


def is_marker_of_abort(header: BatchHeader) -> bool:
    """Whether a batch has a row in `aborted`."""
    return header.control and not is_commit(header)


def put_aborted(rows: ChecksummedRows, data: int, producer_id: int, marker: int, first_offset: int) -> None:
    """Store an aborted transaction. `marker`: the offset of its marker."""
    key = layout.marker_key(data, producer_id, marker)
    rows.put("aborted", key, layout.U64.pack(first_offset))
    rows.put("aborted_known", key, b"")
    rows.put("aborts", layout.abort_key(data, marker, producer_id), b"")


def forget_aborted(rows: ChecksummedRows, data: int, producer_id: int, marker: int) -> None:
    """Forget an aborted transaction, because its marker is being deleted."""
    for space in layout.TRANSACTION_DATABASES:
        rows.delete(space, layout.marker_key(data, producer_id, marker))
    rows.delete("aborts", layout.abort_key(data, marker, producer_id))


def _without(known: Open, producer_id: int) -> Open:
    return {other: transaction for other, transaction in known.items() if other != producer_id}
