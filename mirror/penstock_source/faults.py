"""Interprets the answers of a Penstock cluster that a mirror reads: detects divergence, and classifies errors. Pure.

The result is a *fault* (SourceFault): the reason why a partition cannot be read at a position.
"""

from typing import NamedTuple

from penstock.mirror.source import NO_EPOCH, SourceFault, SourceFaultKind, SourcePosition
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

_KINDS = {Reason.UNKNOWN_TOPIC: SourceFaultKind.UNKNOWN_TOPIC, Reason.DIVERGED: SourceFaultKind.DIVERGED}


class EpochEnd(NamedTuple):
    """What a leader says of an earlier epoch. It holds as long as this leadership lasts."""

    leader_epoch: int
    """The epoch of the leader that answered."""
    asked_epoch: int
    found_epoch: int | None
    """The log's highest epoch that is not above the one asked for, or None if it has no such epoch."""
    end_offset: int
    """Where `found_epoch` ends, or the log's start if there is no such epoch."""


def epoch_of(position: SourcePosition) -> int:
    """Return the position's leader epoch, or NO_EPOCH."""
    return NO_EPOCH if position.leader_epoch is None else position.leader_epoch


def divergence(position: SourcePosition, end: EpochEnd) -> SourceFault | None:
    """Return the fault if the log does not have the position's epoch up to its offset.

    A log remembers the epoch of the record before its start. So if it has only later epochs and the position is not
    below its start, its records are not those that were read. Below the start nothing is left to compare,
    and the position is refused for that. See rule 61 of replication-rules.md.
    """
    if end.found_epoch is None:
        if position.offset < end.end_offset:
            return None
        text = f"its log has no records of leader epoch {end.asked_epoch} or an earlier one, though they were read"
    elif end.found_epoch != end.asked_epoch:
        text = f"its log has lost leader epoch {end.asked_epoch}: epoch {end.found_epoch} ends at {end.end_offset}"
    elif position.offset > end.end_offset:
        text = f"leader epoch {end.asked_epoch} ends at offset {end.end_offset}, but was read up to {position.offset}"
    else:
        return None
    return SourceFault(SourceFaultKind.DIVERGED, text)


def unavailable(message: str) -> SourceFault:
    """Make a temporary fault."""
    return SourceFault(SourceFaultKind.UNAVAILABLE, message)


def other_leadership(found_epoch: int, expected_epoch: int) -> SourceFault:
    """Make the fault of a node that leads in another epoch than is known of the partition."""
    return unavailable(f"its leader is in epoch {found_epoch}, not in epoch {expected_epoch}")


def fault_of(error: PenstockError) -> SourceFault:
    """Make the fault for an error of a leader. BELOW_START is not among them, as it needs bounds."""
    return SourceFault(_KINDS.get(error.reason, SourceFaultKind.UNAVAILABLE), with_next_step(error))


def with_next_step(error: PenstockError) -> str:
    """Return an error's message, and what to do if the source has refused the mirror's login."""
    if error.reason is not Reason.UNAUTHENTICATED:
        return error.message
    return (
        f"{error.message}. Make a token at the source with `penstock user token create USER`, and put it into the "
        "mirror's file for the source. Its log names the file"
    )
