"""Converts Kafka's acknowledgements to a queue's settlements, and their results to Kafka's error codes. Pure.

Penstock implements a share group as a *queue*. A *job* is one of its records, and a *settlement* acknowledges a job.
"""

from collections.abc import Sequence
from typing import NamedTuple

from penstock.node.coordinators.queue.messages import (
    AGAIN,
    DONE,
    EXTEND,
    GIVE_UP,
    GONE,
    OK,
    UNTOUCHED,
    Settlement,
    TopicPartition,
    WorkerResponse,
)
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.shares.session import JobPosition
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_SETTLEMENTS
from penstock.protocol.reasons import Reason

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
ACTIONS = {GAP: UNTOUCHED, ACCEPT: DONE, RELEASE: AGAIN, REJECT: GIVE_UP, RENEW: EXTEND}
"""Only offsets with records are acquired, so a gap is a record that the client has not handed to its program."""

type AcknowledgedRange = tuple[int, int, Sequence[int]]
"""The first offset, the last offset, and the acknowledge types: one for the whole range, or one for each offset."""


class Refusal(NamedTuple):
    """The error of one partition."""

    code: ErrorCode
    text: str | None


NO_REFUSAL = Refusal(ErrorCode.NONE, None)


def actions_of(
    partition: TopicPartition, ranges: Sequence[AcknowledgedRange], limit: int
) -> list[tuple[JobPosition, int]]:
    """Return each acknowledged job of a partition with its action, at most `limit`. Raises INVALID_ARGUMENT."""
    job_actions: list[tuple[JobPosition, int]] = []
    previous_last = -1
    for first, last, types in ranges:
        count = last - first + 1
        if first <= previous_last or count < 1:
            raise _invalid(f"the acknowledged offsets {first} to {last} do not ascend from {previous_last + 1}")
        if len(job_actions) + count > limit:
            raise _invalid(f"the request acknowledges more than {MAX_SETTLEMENTS} offsets, the limit")
        if len(types) not in {1, count}:
            raise _invalid(f"the {count} offsets from {first} on have {len(types)} types of acknowledgement")
        if unknown := set(types) - ACTIONS.keys():
            raise _invalid(f"{min(unknown)} is no type of acknowledgement")
        actions = [ACTIONS[kind] for kind in types] * (count // len(types))
        job_actions += (((*partition, first + at), action) for at, action in enumerate(actions))
        previous_last = last
    return job_actions


def _invalid(text: str) -> PenstockError:
    return PenstockError(Reason.INVALID_ARGUMENT, text)


def refusals_of(settlements: Sequence[Settlement], response: WorkerResponse) -> dict[TopicPartition, Refusal]:
    """Return the first failure of each partition that has one. Its other settlements still take effect."""
    refusals: dict[TopicPartition, Refusal] = {}
    for settlement, result in zip(settlements, response.results, strict=False):  # closing a session adds results
        # A settlement's first two fields are its topic id and partition.
        if result != OK and settlement[:2] not in refusals:
            refusal = _refusal(settlement, result, is_repeated=response.is_repeated)
            if refusal is not None:
                refusals[settlement[:2]] = refusal
    return refusals


def _refusal(settlement: Settlement, result: int, *, is_repeated: bool) -> Refusal | None:
    action, offset = settlement.action, settlement.offset
    if action == UNTOUCHED or (is_repeated and action != EXTEND and (result == GONE or action == AGAIN)):
        return None
    if is_repeated and action == GIVE_UP:  # its dead letter may be under way
        return Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"it is not known whether offset {offset} was rejected")
    what = "is settled already" if result == GONE else "is not leased to this member: its lease may have run out"
    return Refusal(ErrorCode.INVALID_RECORD_STATE, f"offset {offset} {what}")
