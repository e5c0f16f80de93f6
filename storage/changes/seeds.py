"""Starts a log anew from a *seed*: the leader's epochs and producers at its log start (rule 14).

A follower needs that when it has fallen behind its leader's log start. The log gets a new *data id*, which is the
prefix of all its keys, so the old rows are out of reach at once and can be deleted in the background. Its *local id*
stays for its whole life.
"""

from collections.abc import Callable

from penstock.storage import layout
from penstock.storage.errors import AppendFailedError
from penstock.storage.layout import LogRow
from penstock.storage.producer_rows import ProducerStateTable
from penstock.storage.rows import ChecksummedRows
from penstock.storage.state_transaction import StateStoreTransaction
from penstock.storage.types import NO_EPOCH, LogState, ReplicaSeed, StagedReplicaSeed, StagedSeeds
from penstock.storage.writes import ResetLog, StageSeed


def check_seed(write: ResetLog) -> None:
    """Check that epochs and their start offsets rise, and lie below the seed's start."""
    seed, previous_epoch, lowest = write.seed, NO_EPOCH, 0
    for epoch in seed.epochs:
        if epoch.leader_epoch <= previous_epoch or not lowest <= epoch.start_offset < seed.start_offset:
            text = f"epoch {epoch.leader_epoch} follows epoch {previous_epoch}"
            raise AppendFailedError(f"partition {write.log.key}: the leader sent an invalid seed: {text}")
        previous_epoch, lowest = epoch.leader_epoch, epoch.start_offset + 1
    if seed.start_offset < 0 or previous_epoch > write.leader_epoch:
        text = f"offset {seed.start_offset}, epoch {previous_epoch}, in leader epoch {write.leader_epoch}"
        raise AppendFailedError(f"partition {write.log.key}: the leader sent an invalid seed: {text}")


def reset(rows: ChecksummedRows, producers: ProducerStateTable, row: LogRow, data_id: int, seed: ReplicaSeed) -> LogRow:
    """Start the log again under a new data id, with what the seed says about earlier records (rule 14)."""
    previous_epoch = NO_EPOCH
    for epoch in seed.epochs:
        body = layout.pack_epoch(epoch.start_offset, previous_epoch)
        rows.put("epochs", layout.EPOCH_KEY.pack(data_id, epoch.leader_epoch), body)
        previous_epoch = epoch.leader_epoch
    for producer_id, producer_state in seed.producers:
        producers.set(data_id, producer_id, producer_state)
    start = seed.start_offset
    state = LogState(
        log_start_offset=start,
        log_end_offset=start,
        high_watermark=start,
        last_epoch=previous_epoch,
        acted_epoch=row.state.acted_epoch,
        first_offset=start,
        cleaned_offset=start,
        tombstones_below=seed.tombstones_below,
    )
    return LogRow(row.key, data_id, state, 0, start)


# ---- staged seeds
#
# A large seed's producers arrive in portions. These are stored under a data id of their own until a reset adopts it.
#
# Invariant: until then, their data id is marked as garbage on disk, but not in memory. So no sweep (the background
# deletion) touches them, nothing reads them, and the next start deletes them. A reset takes them only if each portion
# of this very seed was stored.


def check_staged(found: StagedReplicaSeed | None, write: StageSeed | ResetLog) -> None:
    """Raise AppendFailedError unless what is staged, `found`, is exactly the seed's earlier portions."""
    if write.portions and (found is None or (found.seed_id, found.portions) != (write.seed_id, write.portions)):
        raise AppendFailedError(f"partition {write.log.key}: an earlier portion of the seed is missing")


def stage_seed(
    stored: StateStoreTransaction, staged: StagedSeeds, write: StageSeed, new_id: Callable[[], int]
) -> StagedSeeds:
    """Store one portion of a seed's producers. Return the updated staged seeds."""
    local_id = write.log.local
    check_staged(staged.get(local_id), write)
    if write.portions:
        data_id = staged[local_id].data_id
    else:
        staged, data_id = discard_seed(stored, staged, local_id), new_id()
        stored.rows.put("garbage", layout.LOCAL.pack(data_id), layout.U64.pack(layout.GARBAGE_ALL))
    for producer_id, producer in write.producers:
        stored.put_producer(data_id, producer_id, producer)
    return {**staged, local_id: StagedReplicaSeed(write.seed_id, write.portions + 1, data_id)}


def adopt_seed(stored: StateStoreTransaction, staged: StagedSeeds, local_id: int) -> tuple[StagedSeeds, int]:
    """Keep what was staged for a log. Return its data id too, which the log must get in this transaction."""
    data_id = staged[local_id].data_id
    stored.rows.delete("garbage", layout.LOCAL.pack(data_id))
    return _without(staged, local_id), data_id


def discard_seed(stored: StateStoreTransaction, staged: StagedSeeds, local_id: int) -> StagedSeeds:
    """Let sweeps delete what was staged for a log, if anything was."""
    if local_id not in staged:
        return staged
    stored.put_garbage(staged[local_id].data_id, layout.GARBAGE_ALL)
    return _without(staged, local_id)


def _without(staged: StagedSeeds, local_id: int) -> StagedSeeds:
    return {other: seed for other, seed in staged.items() if other != local_id}
