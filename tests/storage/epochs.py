"""Look-ups in the leader epochs of a log."""

from penstock.storage import EpochEnd, Log
from penstock.storage.types import NO_EPOCH


def end_of_epoch(log: Log, leader_epoch: int) -> EpochEnd | None:
    """Return the log's largest epoch that is not above `leader_epoch`, and where it ends (KIP-279), or None."""
    end = log.state.log_end_offset
    for epoch in reversed(log.epochs()):
        if epoch.leader_epoch <= leader_epoch:
            return EpochEnd(epoch.leader_epoch, end)
        end = epoch.start_offset
    return None


def epoch_at(log: Log, offset: int) -> int:
    """Return the leader epoch of the record at `offset`, or NO_EPOCH if it is not known."""
    return next((epoch.leader_epoch for epoch in reversed(log.epochs()) if epoch.start_offset <= offset), NO_EPOCH)


def epoch_start(log: Log, leader_epoch: int) -> int | None:
    """Return the first offset of the epoch."""
    return next((epoch.start_offset for epoch in log.epochs() if epoch.leader_epoch == leader_epoch), None)
