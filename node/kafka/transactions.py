"""Handles Kafka's APIs for producer ids and transactions, with the same coordinators that gRPC clients use.

Clients with KIP-890 get a new epoch at the end of each transaction, as gRPC clients do. Older ones keep their first
epoch, and add partitions and groups to the transaction before they write to them. In Penstock the leaders register
those themselves, so AddPartitionsToTxn and AddOffsetsToTxn only check that the transaction may go on.

A request that was stuck in a connection may arrive after its client has gone on. `late_requests` guards against that.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import logging
import secrets
from collections.abc import Mapping, Set
from functools import partial

from penstock.node.coordinators.group.membership.core import ConsumerGroupCore
from penstock.node.coordinators.transaction.messages import timeout_problem
from penstock.node.coordinators.transaction.states import InitProducerEvent
from penstock.node.coordinators.transaction.transitions import fenced
from penstock.node.guard.access.call_rules import GROUP, TOPIC, TRANSACTIONAL_ID
from penstock.node.kafka import late_requests
from penstock.node.kafka.api import HandlerDependencies, KafkaApi, RequestContext, StateKey
from penstock.node.kafka.errors import ErrorCode, code_of, expected, group_code, member_code
from penstock.node.kafka.groups.assigned_offsets import leave_out_others
from penstock.node.kafka.groups.members import (
    FIND_TIMEOUT_S,
    check_instance,
    coordinator_at,
    generation_at,
    members_at,
)
from penstock.node.kafka.groups.unowned_offsets import errors_of, without_repeats
from penstock.node.kafka.kafka_streams import fence_streams
from penstock.node.kafka.messages.add_offsets_to_txn import (
    ADD_OFFSETS_TO_TXN_REQUEST,
    ADD_OFFSETS_TO_TXN_RESPONSE,
    AddOffsetsToTxnRequest,
    AddOffsetsToTxnResponse,
)
from penstock.node.kafka.messages.add_partitions_to_txn import (
    ADD_PARTITIONS_TO_TXN_REQUEST,
    ADD_PARTITIONS_TO_TXN_RESPONSE,
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult,
)
from penstock.node.kafka.messages.end_txn import (
    END_TXN_REQUEST,
    END_TXN_RESPONSE,
    EndTxnRequest,
    EndTxnResponse,
)
from penstock.node.kafka.messages.init_producer_id import (
    INIT_PRODUCER_ID_REQUEST,
    INIT_PRODUCER_ID_RESPONSE,
    InitProducerIdRequest,
    InitProducerIdResponse,
)
from penstock.node.kafka.messages.txn_offset_commit import (
    TXN_OFFSET_COMMIT_REQUEST,
    TXN_OFFSET_COMMIT_RESPONSE,
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
)
from penstock.node.kafka.stuck_producers import offsets_added, transaction_ends
from penstock.node.partitions.transaction_ports import CurrentTransaction, TransactionGroupParticipant, TransactionKey
from penstock.node.process.log_output import RateLimitedLogger
from penstock.protocol.errors import PenstockError
from penstock.protocol.prefix_quotas import QUOTA
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition
from penstock.v1 import group_service_pb2 as pb

_log = logging.getLogger(__name__)
REPEATS_SINCE = 2
"""A TxnOffsetCommit below this version may be from KafkaJS, which retries it only after UNKNOWN_TOPIC_OR_PARTITION."""
END_EPOCHS_RISE_SINCE = 5
"""From this version of EndTxn on, a producer has a new epoch for each transaction (KIP-890)."""
LAST_ADDING = 3
"""The last version of AddPartitionsToTxn for clients. Later versions are for Kafka's brokers."""
TAKEOVERS = 10
"""How often InitProducerId tries to take a transactional id that other producers are taking at the same time."""
CREATE_TIMEOUT_S = 10.0
"""How long a call waits for the creation of __transactions."""
PRODUCER_ID_TIMEOUT_S = 20.0
NO_PRODUCER = -1
JAVA = "apache-kafka-java"  # the software name that Java's client sends in ApiVersions
_ABORTED = frozenset({Reason.TRANSACTION_ABORTED, Reason.TRANSACTION_OVER})
_COMPLAINTS = StateKey[RateLimitedLogger]()


def complaints(services: HandlerDependencies) -> RateLimitedLogger:
    """Return the log for the causes of refusals. The answers about transactions have a code, but no message."""
    return services.state.get_or_create(_COMPLAINTS, lambda: RateLimitedLogger(_log))


def transaction_code(api: str, error: PenstockError, *, epochs_rise: bool) -> ErrorCode:
    """Return the code for a call about a transaction. `epochs_rise`: the client knows KIP-890."""
    if error.reason in _ABORTED and epochs_rise:
        return ErrorCode.TRANSACTION_ABORTABLE
    if error.reason is Reason.PRODUCER_FENCED:
        return ErrorCode.PRODUCER_FENCED if epochs_rise else ErrorCode.INVALID_PRODUCER_EPOCH
    return expected(api, error, group_code(error))


# ---- InitProducerId


async def init_producer_id(request: InitProducerIdRequest, context: RequestContext) -> InitProducerIdResponse:
    """Return an unused producer id. A producer that must reset its sequence gets a new one, too (KIP-360)."""
    if request.transactional_id is not None:
        return await init_transactional_producer(request, context)
    try:
        if not context.permissions.has_cluster and not context.permissions.may_some(TOPIC):
            context.permissions.check_cluster()
        return InitProducerIdResponse(
            0, ErrorCode.NONE, await context.services.producer_ids.next(PRODUCER_ID_TIMEOUT_S), 0
        )
    except PenstockError as error:
        return InitProducerIdResponse(0, expected("InitProducerId", error, code_of(error)))


async def init_transactional_producer(
    request: InitProducerIdRequest, context: RequestContext
) -> InitProducerIdResponse:
    """Give a producer its transactional id, and end the transaction of the id's previous holder."""
    longest_ms = context.services.config.limits.transaction_max_timeout_ms
    if problem := timeout_problem(request.transaction_timeout_ms, longest_ms):
        complaints(context.services).say(f"refused the transactional id {request.transactional_id!r:.300}: {problem}")
        return InitProducerIdResponse(0, ErrorCode.INVALID_TRANSACTION_TIMEOUT)
    present = None
    if request.producer_id != NO_PRODUCER:
        present = TransactionKey(request.producer_id, request.producer_epoch)
    begin = InitProducerEvent(secrets.token_hex(8), request.transaction_timeout_ms, keeps_epoch=True)
    try:
        context.permissions.check(TRANSACTIONAL_ID, request.transactional_id or "")
        producer = await _take_over(request.transactional_id or "", begin, present, context)
    except PenstockError as error:
        if QUOTA in error.metadata:
            complaints(context.services).say(
                f"refused the transactional id {request.transactional_id!r:.300}: {error.message}"
            )
        epochs_rise = context.version >= 4  # PRODUCER_FENCED is known since then
        code = transaction_code("InitProducerId", error, epochs_rise=epochs_rise)
        return InitProducerIdResponse(0, code)
    context.connection.transactional_id = request.transactional_id or ""
    return InitProducerIdResponse(0, ErrorCode.NONE, producer.producer_id, producer.producer_epoch)


async def _take_over(
    transactional_id: str, begin: InitProducerEvent, present: TransactionKey | None, context: RequestContext
) -> TransactionKey:
    """Make the client the id's only producer. `present` is its last producer id and epoch, if it has any (KIP-360)."""
    coordinators = context.services.transactions.coordinators
    await coordinators.ensure_topic(transactional_id, CREATE_TIMEOUT_S)
    for attempts_left in reversed(range(TAKEOVERS)):
        try:
            coordinator = coordinators.find(transactional_id)
            if present is None:
                late_requests.check_init(coordinator, transactional_id, begin.timeout_ms, context)
            producer = await coordinator.take_over(transactional_id, begin, present)
        except PenstockError as error:
            if error.reason is not Reason.TRANSACTIONAL_ID_TAKEN or not attempts_left:
                raise
        else:
            late_requests.note_init(coordinator, producer, context)
            return producer
    raise AssertionError("unreachable")


# ---- AddPartitionsToTxn, AddOffsetsToTxn, EndTxn


async def add_partitions(request: AddPartitionsToTxnRequest, context: RequestContext) -> AddPartitionsToTxnResponse:
    """Say whether the producer may write to these partitions in its present transaction: to all of them, or to none."""
    transactional_id, topics = request.v3_and_below_transactional_id, request.v3_and_below_topics
    producer = TransactionKey(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch)
    codes = {(topic.name, one): _refusal(topic.name, one, context) for topic in topics for one in topic.partitions}
    if context.permissions.permits(TRANSACTIONAL_ID, transactional_id) and any(codes.values()):
        codes = {key: code or ErrorCode.OPERATION_NOT_ATTEMPTED for key, code in codes.items()}
    else:
        codes = dict.fromkeys(codes, await _check_addition("AddPartitionsToTxn", transactional_id, producer, context))
    results = [
        AddPartitionsToTxnTopicResult(
            topic.name, [AddPartitionsToTxnPartitionResult(one, codes[topic.name, one]) for one in topic.partitions]
        )
        for topic in topics
    ]
    return AddPartitionsToTxnResponse(results_by_topic_v3_and_below=results)


def _refusal(name: str, partition: int, context: RequestContext) -> int:
    """Return why nothing can be written to a partition, or NONE."""
    if not context.permissions.permits(TOPIC, name):
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED
    return ErrorCode.NONE if _is_known(name, partition, context) else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def _is_known(name: str, partition: int, context: RequestContext) -> bool:
    image = context.services.image
    topic = image.topics.get(image.topic_ids.get(name, b""))
    return topic is not None and 0 <= partition < len(topic.partitions)


async def add_offsets(request: AddOffsetsToTxnRequest, context: RequestContext) -> AddOffsetsToTxnResponse:
    """Say whether the producer may commit offsets of a group in its present transaction."""
    producer, permissions = TransactionKey(request.producer_id, request.producer_epoch), context.permissions
    if permissions.permits(TRANSACTIONAL_ID, request.transactional_id) and not permissions.permits(
        GROUP, request.group_id
    ):
        return AddOffsetsToTxnResponse(0, ErrorCode.GROUP_AUTHORIZATION_FAILED)
    code = await _check_addition("AddOffsetsToTxn", request.transactional_id, producer, context)
    if code == ErrorCode.NONE:
        services, group_id = context.services, request.group_id
        is_registered = partial(_is_registered, services, request.transactional_id, group_id)
        offsets_added(context.connection, context.version, group_id, services.image, is_registered)
    return AddOffsetsToTxnResponse(0, code)


def _is_registered(services: HandlerDependencies, transactional_id: str, group_id: str) -> bool:
    """Whether the group is a part of the producer's open transaction. False if that is coordinated elsewhere."""
    try:
        coordinator = services.transactions.coordinators.find(transactional_id)
    except PenstockError:
        return False
    return coordinator.has_participant(transactional_id, TransactionGroupParticipant(group_id))


async def _check_addition(api: str, transactional_id: str, producer: TransactionKey, context: RequestContext) -> int:
    """Return why the producer may not go on with its transaction, or NONE."""
    try:
        context.permissions.check(TRANSACTIONAL_ID, transactional_id)
        coordinator = context.services.transactions.coordinators.find(transactional_id)
        present = await coordinator.find_present(transactional_id, producer)
    except PenstockError as error:
        return transaction_code(api, fence_streams(error, context.client_id, epochs_rise=False), epochs_rise=False)
    late_requests.note_addition(coordinator, producer, present.transaction, context)
    context.connection.transactional_id = transactional_id
    return ErrorCode.NONE


async def end(request: EndTxnRequest, context: RequestContext) -> EndTxnResponse:
    """Commit or abort a transaction. Newer clients are told the epoch of the next one."""
    transaction_ends(context.connection)
    epochs_rise = context.version >= END_EPOCHS_RISE_SINCE
    producer = TransactionKey(request.producer_id, request.producer_epoch)
    try:
        context.permissions.check(TRANSACTIONAL_ID, request.transactional_id)
        coordinator = context.services.transactions.coordinators.find(request.transactional_id)
        if not epochs_rise:
            await late_requests.check_end(coordinator, request, context)
        ended = await coordinator.finish(
            request.transactional_id, producer, committed=request.committed, is_kept=not epochs_rise
        )
    except PenstockError as error:
        return EndTxnResponse(0, _end_code(request, error, context))
    context.connection.transactional_id = request.transactional_id
    if epochs_rise:
        return EndTxnResponse(0, ErrorCode.NONE, *ended.following)
    late_requests.note_end(producer, ended.following, context)
    return EndTxnResponse()


def _end_code(request: EndTxnRequest, error: PenstockError, context: RequestContext) -> ErrorCode:
    """Return the code for a refused end.

    A producer may continue after someone else has aborted its transaction. But a Java client that has not used this id
    on its connection before is assumed to commit for a former process, as Flink does at a restore. It is fenced, as by
    Kafka: only then does Flink report the loss and its cause, and get past the commit.
    """
    epochs_rise, connection = context.version >= END_EPOCHS_RISE_SINCE, context.connection
    if error.reason is Reason.TRANSACTION_ABORTED:
        complaints(context.services).say(f"refused a commit of {request.transactional_id!r}: {error.message}")
        if connection.software == JAVA and connection.transactional_id != request.transactional_id:
            error = fenced()
    error = fence_streams(error, context.client_id, epochs_rise=epochs_rise)
    return transaction_code("EndTxn", error, epochs_rise=epochs_rise)


# ---- TxnOffsetCommit: makes offsets of a group a part of a producer's transaction.

OFFSETS_EPOCHS_RISE_SINCE = 5
"""From this version on, a producer has a new epoch for each transaction (KIP-890)."""
_OF_TRANSACTIONS = frozenset(
    {
        Reason.PRODUCER_FENCED,
        Reason.TRANSACTION_OVER,
        Reason.TRANSACTION_ABORTED,
        Reason.TRANSACTION_TOO_LARGE,
        Reason.UNKNOWN_TRANSACTIONAL_ID,
    }
)
_CODES_WITHOUT_KIP_890 = {
    Reason.TRANSACTION_ENDING: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    Reason.TRANSACTION_OVER: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,  # a replaced coordinator gave the epoch; retry
    Reason.TRANSACTION_ABORTED: ErrorCode.ILLEGAL_GENERATION,  # the producer aborts and continues
}
"""Replacement codes for producers that keep their epoch, which would treat the accurate codes as fatal."""


async def txn_offset_commit(request: TxnOffsetCommitRequest, context: RequestContext) -> TxnOffsetCommitResponse:
    """*Stage* the offsets: the group's coordinator holds them, and commits them only if the transaction commits."""
    keys = {(topic.name, one.partition_index) for topic in request.topics for one in topic.partitions}
    permitted_topics = {topic.name for topic in request.topics if context.permissions.permits(TOPIC, topic.name)}
    denied = {key: int(ErrorCode.TOPIC_AUTHORIZATION_FAILED) for key in keys if key[0] not in permitted_topics}
    existing = {key for key in keys - denied.keys() if _is_known(*key, context)}
    try:
        context.permissions.check(TRANSACTIONAL_ID, request.transactional_id)
        context.permissions.check(GROUP, request.group_id)
        if keys == denied.keys():
            return _offsets_response(request, denied)
        if not request.member_id:
            await context.services.groups.coordinators.ensure_topic(request.group_id, FIND_TIMEOUT_S)
        staging = await _staging(request, existing, context)
        coordinator, with_others = coordinator_at(context, request.group_id), leave_out_others(staging, context)
        results = (await coordinator.stage(staging, beside_members=True)).results if staging.offsets else ()
        errors = with_others(without_repeats(staging, errors_of(results), context))
    except PenstockError as error:
        return _offsets_response(request, denied | dict.fromkeys(keys, _offsets_code(error, context)))
    codes = iter([ErrorCode.NONE if error is None else _offsets_code(error, context) for error in errors])
    staged_codes = {}
    for topic in request.topics:  # in the order of the staging
        for one in topic.partitions:
            if (topic.name, one.partition_index) in existing:
                staged_codes[topic.name, one.partition_index] = next(codes)
    return _offsets_response(request, staged_codes | denied)


async def _staging(
    request: TxnOffsetCommitRequest, existing: set[tuple[str, int]], context: RequestContext
) -> pb.StageOffsetsRequest:
    """Return the request for the group's coordinator, in the producer's present transaction."""
    services = context.services
    present = CurrentTransaction(TransactionKey(request.producer_id, request.producer_epoch))
    if context.version < OFFSETS_EPOCHS_RISE_SINCE:
        present = await services.transactions.find_present(request.transactional_id, present.transaction)
    transaction = present.transaction
    await services.locator.owners.check_transaction(context.permissions.caller, transaction.producer_id)
    check_instance(
        context, request.group_id, request.member_id, request.group_instance_id, request.generation_id_or_member_epoch
    )
    partitions = {GroupPartition(services.image.topic_ids[name], partition) for name, partition in existing}
    late_requests.check_offsets(coordinator_at(context, request.group_id), request, present, partitions, context)
    member_id = request.member_id
    generation = generation_at(context, request.group_id, member_id, request.generation_id_or_member_epoch)
    if not member_id:
        member_id, generation = _owner(partitions, members_at(context, request.group_id).core)
    staging = pb.StageOffsetsRequest(
        group_id=request.group_id,
        member_id=member_id,
        generation=generation,
        producer_id=transaction.producer_id,
        producer_epoch=transaction.producer_epoch,
    )
    for topic in request.topics:
        for one in topic.partitions:
            if (topic.name, one.partition_index) in existing:
                staging.offsets.add(
                    topic_id=services.image.topic_ids[topic.name],
                    partition=one.partition_index,
                    offset=one.committed_offset,
                    leader_epoch=one.committed_leader_epoch if one.committed_leader_epoch >= 0 else None,
                    metadata=one.committed_metadata or "",
                )
    return staging


def _owner(partitions: Set[GroupPartition], core: ConsumerGroupCore) -> tuple[str, int]:
    """Return the member that may commit for all these partitions, and the generation, or nobody.

    Clients from before KIP-447 send no member id, and are accepted as in Kafka: their transactional id must keep them
    from committing what another member reads now. If the member is known, the end of its membership also ends the
    transaction (rule 42).
    """
    generation = core.group.generation
    for member_id, member in core.group.members.items():
        if partitions <= member.owned.keys() and not any(core.check_commit(member_id, generation, partitions)):
            return member_id, generation
    return "", 0


def _offsets_code(error: PenstockError, context: RequestContext) -> int:
    epochs_rise = context.version >= OFFSETS_EPOCHS_RISE_SINCE
    code = _best_offsets_code(fence_streams(error, context.client_id, epochs_rise=epochs_rise), epochs_rise=epochs_rise)
    client_would_not_retry = code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS and context.version < REPEATS_SINCE
    return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if client_would_not_retry else code


def _best_offsets_code(error: PenstockError, *, epochs_rise: bool) -> int:
    """Return the most accurate code. Producers only know the codes of classic members, whatever the member uses."""
    if not epochs_rise and error.reason in _CODES_WITHOUT_KIP_890:
        return _CODES_WITHOUT_KIP_890[error.reason]
    if error.reason in _OF_TRANSACTIONS:
        return transaction_code("TxnOffsetCommit", error, epochs_rise=epochs_rise)
    return expected("TxnOffsetCommit", error, member_code(error, is_classic=True))


def _offsets_response(request: TxnOffsetCommitRequest, codes: Mapping[tuple[str, int], int]) -> TxnOffsetCommitResponse:
    """Build the response from `codes`, by topic and partition. Partitions without a code are reported as unknown."""
    topics = []
    for topic in request.topics:
        topic_codes = [codes.get((topic.name, one.partition_index)) for one in topic.partitions]
        partitions = [
            TxnOffsetCommitResponsePartition(
                one.partition_index, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if code is None else code
            )
            for one, code in zip(topic.partitions, topic_codes, strict=True)
        ]
        topics.append(TxnOffsetCommitResponseTopic(topic.name, partitions=partitions))
    return TxnOffsetCommitResponse(topics=topics)


APIS = (
    KafkaApi(
        24,
        "AddPartitionsToTxn",
        0,
        LAST_ADDING,
        ADD_PARTITIONS_TO_TXN_REQUEST,
        ADD_PARTITIONS_TO_TXN_RESPONSE,
        add_partitions,
    ),
    KafkaApi(25, "AddOffsetsToTxn", 0, 4, ADD_OFFSETS_TO_TXN_REQUEST, ADD_OFFSETS_TO_TXN_RESPONSE, add_offsets),
    KafkaApi(26, "EndTxn", 0, 5, END_TXN_REQUEST, END_TXN_RESPONSE, end),
    KafkaApi(22, "InitProducerId", 0, 5, INIT_PRODUCER_ID_REQUEST, INIT_PRODUCER_ID_RESPONSE, init_producer_id),
    KafkaApi(28, "TxnOffsetCommit", 0, 5, TXN_OFFSET_COMMIT_REQUEST, TXN_OFFSET_COMMIT_RESPONSE, txn_offset_commit),
)
