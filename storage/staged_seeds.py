"""Seeds whose producers arrive in portions. They wait beside their log until a reset takes them all at once (rule 14).

Invariant: until then, their data id is garbage on disk, but not in memory. So no sweep touches them, nothing reads
them, and the next start deletes them. A reset takes them only if each portion of this very seed was stored.
"""

from collections.abc import Callable

from penstock.storage import layout
from penstock.storage.errors import AppendFailedError
from penstock.storage.producer_rows import write_producer
from penstock.storage.state_transaction import StateTransaction
from penstock.storage.types import Staged, StagedSeeds
from penstock.storage.writes import ResetLog, StageSeed


def check_staged(found: Staged | None, write: StageSeed | ResetLog) -> None:
    """Raise AppendFailedError unless exactly the portions are there that the write follows."""
    if write.portions and (found is None or (found.seed_id, found.portions) != (write.seed_id, write.portions)):
        raise AppendFailedError(f"partition {write.log.key}: an earlier portion of the seed is missing")


def stage(state: StateTransaction, staged: StagedSeeds, write: StageSeed, new_id: Callable[[], int]) -> StagedSeeds:
    """Store a portion."""
    local = write.log.local
    check_staged(staged.get(local), write)
    if write.portions:
        data = staged[local].data
    else:
        staged, data = discard(state, staged, local), new_id()
        state.rows.put("garbage", layout.LOCAL.pack(data), layout.U64.pack(layout.GARBAGE_ALL))
    for producer_id, producer in write.producers:
        write_producer(state.rows, data, producer_id, producer)
    return {**staged, local: Staged(write.seed_id, write.portions + 1, data)}


def adopt(state: StateTransaction, staged: StagedSeeds, local: int) -> tuple[StagedSeeds, int]:
    """Keep what was staged for a log. Return its data id too, which the log must get in this transaction."""
    data = staged[local].data
    state.rows.delete("garbage", layout.LOCAL.pack(data))
    return _without(staged, local), data


def discard(state: StateTransaction, staged: StagedSeeds, local: int) -> StagedSeeds:
    """Let sweeps delete what was staged for a log, if anything was."""
    if local not in staged:
        return staged
    state.put_garbage(staged[local].data, layout.GARBAGE_ALL)
    return _without(staged, local)


def _without(staged: StagedSeeds, local: int) -> StagedSeeds:
    return {other: seed for other, seed in staged.items() if other != local}
