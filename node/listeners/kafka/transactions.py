"""Transactions of Kafka's producers, by the coordinators that gRPC clients use.

Clients with KIP-890 get a new epoch at each end, as gRPC clients do. Others keep the epoch that they got first, and add
partitions and groups before they write to them. Here the leaders register those themselves, so adding only tells
whether the transaction may go on.
"""

import secrets

from penstock.node.coordinators.transaction.states import Init
from penstock.node.guard.access.call_rules import GROUP, TOPIC, TRANSACTIONAL_ID
from penstock.node.listeners.kafka.api import Api, Context
from penstock.node.listeners.kafka.callers import Call
from penstock.node.listeners.kafka.errors import Code
from penstock.node.listeners.kafka.messages.add_offsets_to_txn import (
    ADD_OFFSETS_TO_TXN_REQUEST,
    ADD_OFFSETS_TO_TXN_RESPONSE,
    AddOffsetsToTxnRequest,
    AddOffsetsToTxnResponse,
)
from penstock.node.listeners.kafka.messages.add_partitions_to_txn import (
    ADD_PARTITIONS_TO_TXN_REQUEST,
    ADD_PARTITIONS_TO_TXN_RESPONSE,
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult,
)
from penstock.node.listeners.kafka.messages.end_txn import (
    END_TXN_REQUEST,
    END_TXN_RESPONSE,
    EndTxnRequest,
    EndTxnResponse,
)
from penstock.node.listeners.kafka.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from penstock.node.listeners.kafka.transactional import REPEATS_SINCE, call_at, callers, transaction_code
from penstock.node.partitions.transaction_ports import Transaction
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_TRANSACTION_TIMEOUT_MS
from penstock.protocol.reasons import Reason

EPOCHS_RISE_SINCE = 5
"""From this version of EndTxn on, a producer has a new epoch for each transaction (KIP-890)."""
LAST_ADDING = 3
"""Of AddPartitionsToTxn. Later versions are for Kafka's brokers."""
TAKEOVERS = 10
"""How often a producer tries to take an id that others take at the same time."""
CREATE_TIMEOUT_S = 10.0
"""How long a call waits for the creation of __transactions."""
NO_PRODUCER = -1


async def init_producer_id(request: InitProducerIdRequest, context: Context) -> InitProducerIdResponse:
    """Give a producer its transactional id, and end the transaction of whoever had it."""
    if not 0 < request.transaction_timeout_ms <= MAX_TRANSACTION_TIMEOUT_MS:
        return InitProducerIdResponse(0, Code.INVALID_TRANSACTION_TIMEOUT)
    present = None
    if request.producer_id != NO_PRODUCER:
        present = Transaction(request.producer_id, request.producer_epoch)
    begin = Init(secrets.token_hex(8), request.transaction_timeout_ms, keeps_epoch=True)
    try:
        context.rights.check(TRANSACTIONAL_ID, request.transactional_id or "")
        taken = await _take_over(request.transactional_id or "", begin, present, context)
    except PenstockError as error:
        epochs_rise = context.version >= 4  # PRODUCER_FENCED is known since then
        code = transaction_code("InitProducerId", error, epochs_rise=epochs_rise)
        return InitProducerIdResponse(0, code)
    return InitProducerIdResponse(0, Code.NONE, taken.producer_id, taken.producer_epoch)


async def _take_over(transactional_id: str, begin: Init, present: Transaction | None, context: Context) -> Transaction:
    coordinators = context.services.transactions.coordinators
    await coordinators.ensure_topic(transactional_id, CREATE_TIMEOUT_S)
    for left in reversed(range(TAKEOVERS)):
        try:
            coordinator = coordinators.find(transactional_id)
            if present is None:
                call = call_at(coordinator, transactional_id, context.connection)
                may_begin = not coordinator.has(transactional_id)
                callers(context.services).check(call, begin.timeout_ms, may_begin=may_begin)
            taken = await coordinator.take_over(transactional_id, begin, present)
        except PenstockError as error:
            if error.reason is not Reason.TRANSACTIONAL_ID_TAKEN or not left:
                raise
        else:
            callers(context.services).hear(call_at(coordinator, taken, context.connection))
            return taken
    raise AssertionError("unreachable")


async def add_partitions(request: AddPartitionsToTxnRequest, context: Context) -> AddPartitionsToTxnResponse:
    """Say whether the producer may write to these partitions in its present transaction: to all of them, or to none."""
    transactional_id, topics = request.v3_and_below_transactional_id, request.v3_and_below_topics
    producer = Transaction(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch)
    codes = {(topic.name, one): _refusal(topic.name, one, context) for topic in topics for one in topic.partitions}
    if context.rights.permits(TRANSACTIONAL_ID, transactional_id) and any(codes.values()):
        codes = {place: code or Code.OPERATION_NOT_ATTEMPTED for place, code in codes.items()}
    else:
        codes = dict.fromkeys(codes, await _check("AddPartitionsToTxn", transactional_id, producer, context))
    results = [
        AddPartitionsToTxnTopicResult(
            topic.name, [AddPartitionsToTxnPartitionResult(one, codes[topic.name, one]) for one in topic.partitions]
        )
        for topic in topics
    ]
    return AddPartitionsToTxnResponse(results_by_topic_v3_and_below=results)


def _refusal(name: str, partition: int, context: Context) -> int:
    """Return why nothing can be written to a partition, or NONE."""
    if not context.rights.permits(TOPIC, name):
        return Code.TOPIC_AUTHORIZATION_FAILED
    image = context.services.image
    info = image.topics.get(image.topic_ids.get(name, b""))
    is_there = info is not None and 0 <= partition < len(info.partitions)
    return Code.NONE if is_there else Code.UNKNOWN_TOPIC_OR_PARTITION


async def add_offsets(request: AddOffsetsToTxnRequest, context: Context) -> AddOffsetsToTxnResponse:
    """Say whether the producer may commit offsets of a group in its present transaction."""
    producer, rights = Transaction(request.producer_id, request.producer_epoch), context.rights
    if rights.permits(TRANSACTIONAL_ID, request.transactional_id) and not rights.permits(GROUP, request.group_id):
        return AddOffsetsToTxnResponse(0, Code.GROUP_AUTHORIZATION_FAILED)
    return AddOffsetsToTxnResponse(0, await _check("AddOffsetsToTxn", request.transactional_id, producer, context))


async def _check(api: str, transactional_id: str, producer: Transaction, context: Context) -> int:
    try:
        context.rights.check(TRANSACTIONAL_ID, transactional_id)
        coordinator = context.services.transactions.coordinators.find(transactional_id)
        await coordinator.find_present(transactional_id, producer)
    except PenstockError as error:
        return transaction_code(api, error, epochs_rise=False)
    _hear_addition(call_at(coordinator, producer, context.connection), context)
    return Code.NONE


def _hear_addition(call: Call, context: Context) -> None:
    """An addition from before this term may be late itself, so it does not make its producer known."""
    known = callers(context.services)
    if call.is_new or known.knows(call) or context.version < REPEATS_SINCE:
        known.hear(call)


async def end(request: EndTxnRequest, context: Context) -> EndTxnResponse:
    """Commit or abort a transaction. Newer clients are told the epoch of the next one."""
    epochs_rise = context.version >= EPOCHS_RISE_SINCE
    producer = Transaction(request.producer_id, request.producer_epoch)
    try:
        context.rights.check(TRANSACTIONAL_ID, request.transactional_id)
        coordinator = context.services.transactions.coordinators.find(request.transactional_id)
        if not epochs_rise:
            callers(context.services).check(call_at(coordinator, producer, context.connection), request.committed)
        ended = await coordinator.finish(
            request.transactional_id, producer, committed=request.committed, is_kept=not epochs_rise
        )
    except PenstockError as error:
        return EndTxnResponse(0, transaction_code("EndTxn", error, epochs_rise=epochs_rise))
    return EndTxnResponse(0, Code.NONE, *ended.following) if epochs_rise else EndTxnResponse()


APIS = (
    Api(
        24,
        "AddPartitionsToTxn",
        0,
        LAST_ADDING,
        ADD_PARTITIONS_TO_TXN_REQUEST,
        ADD_PARTITIONS_TO_TXN_RESPONSE,
        add_partitions,
    ),
    Api(25, "AddOffsetsToTxn", 0, 4, ADD_OFFSETS_TO_TXN_REQUEST, ADD_OFFSETS_TO_TXN_RESPONSE, add_offsets),
    Api(26, "EndTxn", 0, 5, END_TXN_REQUEST, END_TXN_RESPONSE, end),
)
