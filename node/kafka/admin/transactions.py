"""Kafka's ListTransactions, DescribeTransactions and DescribeProducers, which find hanging transactions (KIP-664)."""

import asyncio
from collections.abc import AsyncIterator, Iterator

from penstock.node.coordinators.group.membership.subscription import compiled
from penstock.node.coordinators.transaction.coordinator import TransactionCoordinator
from penstock.node.coordinators.transaction.messages import TransactionListFilter
from penstock.node.guard.access.call_rules import TOPIC, TRANSACTIONAL_ID
from penstock.node.kafka.api import KafkaApi, RequestContext
from penstock.node.kafka.errors import ErrorCode, code_of
from penstock.node.kafka.messages import describe_producers as wire
from penstock.node.kafka.messages import describe_transactions as describing
from penstock.node.kafka.messages import list_transactions as listing
from penstock.node.kafka.topic_lookup import valid_topic_of
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage import Log, PartitionKey, StorageError
from penstock.storage.producers import ProducerState
from penstock.v1 import transaction_service_pb2 as pb

# ---- the transactional ids that this node coordinates
# Tools ask each node for the transactions that it coordinates.

AT_ONCE = 2_000
"""How many ids are listed before the handler yields to the event loop."""
NOT_OPEN = -1
"""The start time that is reported when no transaction is open."""
_STATES = {
    "Empty": pb.TRANSACTION_STATE_EMPTY,
    "Ongoing": pb.TRANSACTION_STATE_OPEN,
    "PrepareCommit": pb.TRANSACTION_STATE_COMMITTING,
    "PrepareAbort": pb.TRANSACTION_STATE_ABORTING,
}
_NAMES = {state: name for name, state in _STATES.items()}
_UNUSED = frozenset({"CompleteCommit", "CompleteAbort", "Dead", "PrepareEpochFence"})
"""Kafka's other transaction states, which never occur in Penstock."""
_CODES = {
    Reason.UNKNOWN_TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_NOT_FOUND,
    Reason.LEADER_NOT_AVAILABLE: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    Reason.NOT_SERVING: ErrorCode.COORDINATOR_NOT_AVAILABLE,
}


def _code(error: PenstockError) -> ErrorCode:
    return _CODES.get(error.reason) or code_of(error)


# ---- ListTransactions


async def list_transactions(
    request: listing.ListTransactionsRequest, context: RequestContext
) -> listing.ListTransactionsResponse:
    """List the transactional ids that the client may see, and that match all filters of the request."""
    names = set(request.state_filters)
    unknown = sorted(names - _STATES.keys() - _UNUSED)
    if names and not names & _STATES.keys():
        return listing.ListTransactionsResponse(unknown_state_filters=unknown)
    states = frozenset(_STATES[name] for name in names & _STATES.keys())
    try:
        pattern = compiled(request.transactional_id_pattern) if request.transactional_id_pattern else None
    except PenstockError:
        return listing.ListTransactionsResponse(0, ErrorCode.INVALID_REGULAR_EXPRESSION)
    listed, producers = [], frozenset(request.producer_id_filters)
    try:
        for coordinator in list(context.services.transactions.coordinators.all()):
            async for one in _summaries(coordinator, states, max(0, request.duration_filter)):
                is_wanted = (not producers or one.producer_id in producers) and (
                    pattern is None or pattern.fullmatch(one.transactional_id)
                )
                if is_wanted and context.permissions.may(TRANSACTIONAL_ID, one.transactional_id):
                    listed.append(listing.TransactionState(one.transactional_id, one.producer_id, _NAMES[one.state]))
    except PenstockError as error:  # a partial list would be mistaken for the whole
        return listing.ListTransactionsResponse(0, _code(error), unknown)
    return listing.ListTransactionsResponse(0, ErrorCode.NONE, unknown, listed)


async def _summaries(
    coordinator: TransactionCoordinator, states: frozenset[int], duration_ms: int
) -> AsyncIterator[pb.TransactionSummary]:
    after = ""
    while True:
        page = coordinator.summaries(TransactionListFilter(states, duration_ms, after, AT_ONCE))
        for one in page:
            yield one
        if len(page) < AT_ONCE:
            return
        after = page[-1].transactional_id
        await asyncio.sleep(0)


# ---- DescribeTransactions


async def describe_transactions(
    request: describing.DescribeTransactionsRequest, context: RequestContext
) -> describing.DescribeTransactionsResponse:
    """Describe ids, with the partitions that their transactions have written to."""
    descriptions = []
    for transactional_id in dict.fromkeys(request.transactional_ids):
        try:
            context.permissions.check(TRANSACTIONAL_ID, transactional_id)
            coordinator = context.services.transactions.coordinators.find(transactional_id)
            descriptions.append(_described(transactional_id, coordinator.describe(transactional_id), context))
        except PenstockError as error:
            descriptions.append(describing.TransactionState(_code(error), transactional_id))
    return describing.DescribeTransactionsResponse(0, descriptions)


def _described(
    transactional_id: str, answer: pb.DescribeTransactionResponse, context: RequestContext
) -> describing.TransactionState:
    summary, topics = answer.transaction, dict[str, list[int]]()
    for name, partition in _unfinished(answer):
        if context.permissions.may(TOPIC, name):
            topics.setdefault(name, []).append(partition)
    return describing.TransactionState(
        ErrorCode.NONE,
        transactional_id,
        _NAMES[summary.state],
        summary.timeout.ToMilliseconds(),
        answer.started_ms or NOT_OPEN,
        summary.producer_id,
        summary.producer_epoch,
        [describing.TopicData(name, partitions) for name, partitions in topics.items()],
    )


def _unfinished(answer: pb.DescribeTransactionResponse) -> Iterator[tuple[str, int]]:
    for one in answer.participants:
        if one.topic and not one.ended:
            yield one.topic, one.partition


# ---- DescribeProducers: the producers that a replica remembers, and their open transactions
#
# Flink uses this API to find the transactions that an earlier run left open, and tools to find hanging ones.

MOST_PRODUCERS = 100_000
"""The most producers without an open transaction in one response. Those with one are always reported."""
NOTHING = -1
"""Kafka's value for an absent sequence, coordinator epoch or offset."""


async def describe_producers(
    request: wire.DescribeProducersRequest, context: RequestContext
) -> wire.DescribeProducersResponse:
    """Describe each partition, once however often it is named. One that fails does not affect the others."""
    indexes_by_topic: dict[str, set[int]] = {}
    for topic in request.topics:
        indexes_by_topic.setdefault(topic.name, set()).update(topic.partition_indexes)
    topics, producers_left = [], MOST_PRODUCERS
    for name, indexes in indexes_by_topic.items():
        results = []
        for index in sorted(indexes):
            try:
                producers = await _producers(_log_of(name, index, context), producers_left)
            except PenstockError as error:
                results.append(wire.PartitionResponse(index, _partition_code(error), error.message))
                continue
            producers_left = max(0, producers_left - len(producers))
            results.append(wire.PartitionResponse(index, ErrorCode.NONE, None, producers))
        topics.append(wire.TopicResponse(name, results))
    return wire.DescribeProducersResponse(0, topics)


def _log_of(name: str, index: int, context: RequestContext) -> Log:
    """Return this node's log of a partition. As in Kafka, followers answer too: tools ask a node about all its logs."""
    locator = context.services.locator
    topic, info = locator.known(valid_topic_of(context, name).topic_id, index)
    locator.check_serving()
    replica = context.services.replicas.find(PartitionKey(topic.topic_id, index))
    if replica is None or replica.shell.log is None or context.services.config.node_id not in info.replicas:
        raise PenstockError(Reason.NOT_LEADER, f"this node has no replica of partition {index} of {name!r}")
    return replica.shell.log


def _partition_code(error: PenstockError) -> ErrorCode:
    """Java's client looks for the leader again after NOT_LEADER_OR_FOLLOWER, and gives up after any other code."""
    return ErrorCode.NOT_LEADER_OR_FOLLOWER if error.reason is Reason.NOT_SERVING else code_of(error)


async def _producers(log: Log, most: int) -> list[wire.ProducerState]:
    """Return the producers by rising id. Negative ids stand for requests, not for producers (adr/0003)."""

    def read() -> list[wire.ProducerState]:
        states = dict(log.producers(0, most)[0])
        starts = {one.producer_id: one.first_offset for one in log.open_transactions()}
        states |= {each: state for each in starts.keys() - states.keys() if (state := log.producer(each))}
        return [_described_producer(each, states[each], starts.get(each, NOTHING)) for each in sorted(states)]

    try:
        return await in_thread(Work.PRODUCERS, read, key=log.key)
    except StorageError as error:
        raise PenstockError(Reason.NOT_LEADER, f"the partition cannot be read here: {error}") from error


def _described_producer(producer_id: int, state: ProducerState, start_offset: int) -> wire.ProducerState:
    sequence = state.batches[-1].last_sequence if state.batches else NOTHING
    return wire.ProducerState(producer_id, state.producer_epoch, sequence, state.timestamp_ms, NOTHING, start_offset)


APIS = (
    KafkaApi(
        65,
        "DescribeTransactions",
        0,
        0,
        describing.DESCRIBE_TRANSACTIONS_REQUEST,
        describing.DESCRIBE_TRANSACTIONS_RESPONSE,
        describe_transactions,
    ),
    KafkaApi(
        66,
        "ListTransactions",
        0,
        2,
        listing.LIST_TRANSACTIONS_REQUEST,
        listing.LIST_TRANSACTIONS_RESPONSE,
        list_transactions,
    ),
    KafkaApi(
        61,
        "DescribeProducers",
        0,
        0,
        wire.DESCRIBE_PRODUCERS_REQUEST,
        wire.DESCRIBE_PRODUCERS_RESPONSE,
        describe_producers,
    ),
)
