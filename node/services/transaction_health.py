"""Finds transactions that have ended but cannot be shown, for the health of the cluster."""

from collections.abc import Iterator

from penstock.node.services.transaction_list import TransactionList
from penstock.protocol.errors import from_status
from penstock.v1 import cluster_service_pb2
from penstock.v1 import transaction_service_pb2 as pb

STUCK_MS = 10_000
"""A transaction is stuck if some partition or group does not show its end after this time."""
TIMEOUT_S = 2.0
SHOWN = 100
"""Transactions that are looked at."""


async def stuck_transactions(transactions: TransactionList) -> list[cluster_service_pb2.HealthProblem]:
    """Return a problem for each partition or group that holds up a transaction.

    Coordinators that do not answer are left out: their nodes and partitions are problems of their own.
    """
    request = pb.ListTransactionsRequest(
        page_size=SHOWN, states=[pb.TRANSACTION_STATE_COMMITTING, pb.TRANSACTION_STATE_ABORTING]
    )
    request.min_duration.FromMilliseconds(STUCK_MS)
    listed = await transactions.answer(request, TIMEOUT_S)
    return [problem for one in listed.transactions for problem in _problems(one)]


def _problems(one: pb.TransactionSummary) -> Iterator[cluster_service_pb2.HealthProblem]:
    ending_ms = one.ending.ToMilliseconds()
    if ending_ms < STUCK_MS:
        return
    for participant in one.unfinished:
        where = {"transactional_id": one.transactional_id}
        if participant.group_id:
            name = f"group {participant.group_id!r}"
            where["group"] = participant.group_id
        else:
            name = f"partition {participant.partition} of {participant.topic!r}"
            where |= {"topic": participant.topic, "partition": str(participant.partition)}
        why = f": {from_status(participant.error).message}" if participant.HasField("error") else ""
        text = (
            f"the last transaction of {one.transactional_id!r} ended {ending_ms // 1000} s ago, but {name} cannot show "
            f"that{why}"
        )
        yield cluster_service_pb2.HealthProblem(
            reason="TRANSACTION_STUCK", message=text, metadata=where, age_ms=ending_ms
        )
