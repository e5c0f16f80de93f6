"""TxnOffsetCommit: makes offsets of a group a part of a producer's transaction."""

from collections.abc import Mapping, Set

from penstock.node.coordinators.group.membership.core import GroupCore
from penstock.node.guard.access.call_rules import GROUP, TOPIC, TRANSACTIONAL_ID
from penstock.node.listeners.kafka.answers import expected
from penstock.node.listeners.kafka.api import Api, Context
from penstock.node.listeners.kafka.callers import Call
from penstock.node.listeners.kafka.errors import Code
from penstock.node.listeners.kafka.group_errors import member_code
from penstock.node.listeners.kafka.local_groups import (
    FIND_TIMEOUT_S,
    check_instance,
    coordinator_at,
    generation_at,
    members_at,
)
from penstock.node.listeners.kafka.messages.txn_offset_commit import (
    TXN_OFFSET_COMMIT_REQUEST,
    TXN_OFFSET_COMMIT_RESPONSE,
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
)
from penstock.node.listeners.kafka.transactional import REPEATS_SINCE, callers, transaction_code
from penstock.node.partitions.transaction_ports import Present, Transaction
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition
from penstock.v1 import group_service_pb2 as pb

EPOCHS_RISE_SINCE = 5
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
_THAT_END_PRODUCERS = {
    Reason.TRANSACTION_ENDING: Code.COORDINATOR_LOAD_IN_PROGRESS,
    Reason.TRANSACTION_OVER: Code.COORDINATOR_LOAD_IN_PROGRESS,  # a replaced coordinator has named it; ask again
    Reason.TRANSACTION_ABORTED: Code.ILLEGAL_GENERATION,  # they abort and go on
}
"""Producers that keep their epoch would give up after the codes that say these best."""


async def txn_offset_commit(request: TxnOffsetCommitRequest, context: Context) -> TxnOffsetCommitResponse:
    """Stage the offsets. They are committed with the transaction, or not at all."""
    places = {(topic.name, one.partition_index) for topic in request.topics for one in topic.partitions}
    names = {topic.name for topic in request.topics if context.rights.permits(TOPIC, topic.name)}
    denied = {place: int(Code.TOPIC_AUTHORIZATION_FAILED) for place in places if place[0] not in names}
    known = {place for place in places - denied.keys() if _is_known(*place, context)}
    try:
        context.rights.check(TRANSACTIONAL_ID, request.transactional_id)
        context.rights.check(GROUP, request.group_id)
        if places == denied.keys():
            return _response(request, denied)
        if not request.member_id:
            await context.services.groups.coordinators.ensure_topic(request.group_id, FIND_TIMEOUT_S)
        staging = await _staging(request, known, context)
        coordinator = coordinator_at(context, request.group_id)
        results = (await coordinator.stage(staging, beside_members=True)).results if known else ()
    except PenstockError as error:
        return _response(request, denied | dict.fromkeys(places, _code(error, context)))
    codes = iter(
        [_code(from_status(result.error), context) if result.HasField("error") else Code.NONE for result in results]
    )
    found = {}
    for topic in request.topics:  # in the order of the staging
        for one in topic.partitions:
            if (topic.name, one.partition_index) in known:
                found[topic.name, one.partition_index] = next(codes)
    return _response(request, found | denied)


def _is_known(name: str, partition: int, context: Context) -> bool:
    image = context.services.image
    topic = image.topics.get(image.topic_ids.get(name, b""))
    return topic is not None and 0 <= partition < len(topic.partitions)


async def _staging(
    request: TxnOffsetCommitRequest, known: set[tuple[str, int]], context: Context
) -> pb.StageOffsetsRequest:
    """Return the request for the group's coordinator, in the producer's present transaction."""
    services, present = context.services, Present(Transaction(request.producer_id, request.producer_epoch))
    if context.version < EPOCHS_RISE_SINCE:
        present = await services.transactions.find_present(request.transactional_id, present.transaction)
    transaction = present.transaction
    await services.locator.owners.check_transaction(context.rights.caller, transaction.producer_id)
    check_instance(context, request.group_id, request.member_id, request.group_instance_id, request.generation_id)
    partitions = {GroupPartition(services.image.topic_ids[name], partition) for name, partition in known}
    _check_in_turn(request, present, partitions, context)
    member_id, generation = request.member_id, generation_at(context, request.group_id, request.generation_id)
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
            if (topic.name, one.partition_index) in known:
                staging.offsets.add(
                    topic_id=services.image.topic_ids[topic.name],
                    partition=one.partition_index,
                    offset=one.committed_offset,
                    leader_epoch=one.committed_leader_epoch if one.committed_leader_epoch >= 0 else None,
                    metadata=one.committed_metadata or "",
                )
    return staging


def _check_in_turn(
    request: TxnOffsetCommitRequest, present: Present, partitions: Set[GroupPartition], context: Context
) -> None:
    """Raise COORDINATOR_LOADING if the offsets may be older than others, or those of an aborted transaction (rule 45).

    A producer commits only when its offsets are answered, so it has been heard here on a later connection than those
    that are stuck. That is not so after an abort, or if another node has coordinated the group meanwhile.
    """
    named, coordinator = (
        Transaction(request.producer_id, request.producer_epoch),
        coordinator_at(context, request.group_id),
    )
    term = coordinator.leader_epoch, named, present.transaction.producer_id, present.committed_since
    call = Call(("TxnOffsetCommit", request.group_id, named.producer_id), term, context.connection.id)
    offsets = frozenset(
        (topic.name, one.partition_index, one.committed_offset) for topic in request.topics for one in topic.partitions
    )
    has_staged = coordinator.membership.serving_core(request.group_id).is_in_flight(partitions)
    is_first = present.transaction == named and not has_staged
    callers(context.services).check(call, (present.transaction, hash(offsets)), may_begin=is_first)


def _owner(partitions: Set[GroupPartition], core: GroupCore) -> tuple[str, int]:
    """Return the member that may commit for all these partitions, and the generation, or nobody.

    Clients from before KIP-447 do not name it, and are accepted as by Kafka: their transactional id must keep them from
    committing what another member reads now. If the member is known, its end also ends the transaction (rule 42).
    """
    generation = core.group.generation
    for member_id, member in core.group.members.items():
        if partitions <= member.owned.keys() and not any(core.check_commit(member_id, generation, partitions)):
            return member_id, generation
    return "", 0


def _code(error: PenstockError, context: Context) -> int:
    code = _best_code(error, epochs_rise=context.version >= EPOCHS_RISE_SINCE)
    is_not_repeated = code == Code.COORDINATOR_LOAD_IN_PROGRESS and context.version < REPEATS_SINCE
    return Code.UNKNOWN_TOPIC_OR_PARTITION if is_not_repeated else code


def _best_code(error: PenstockError, *, epochs_rise: bool) -> int:
    """Producers know the codes of classic members only, whatever the member speaks."""
    if not epochs_rise and error.reason in _THAT_END_PRODUCERS:
        return _THAT_END_PRODUCERS[error.reason]
    if error.reason in _OF_TRANSACTIONS:
        return transaction_code("TxnOffsetCommit", error, epochs_rise=epochs_rise)
    return expected("TxnOffsetCommit", error, member_code(error, is_classic=True))


def _response(request: TxnOffsetCommitRequest, codes: Mapping[tuple[str, int], int]) -> TxnOffsetCommitResponse:
    """`codes`: by topic and partition. The others are unknown."""
    topics = []
    for topic in request.topics:
        found = [codes.get((topic.name, one.partition_index)) for one in topic.partitions]
        partitions = [
            TxnOffsetCommitResponsePartition(
                one.partition_index, Code.UNKNOWN_TOPIC_OR_PARTITION if code is None else code
            )
            for one, code in zip(topic.partitions, found, strict=True)
        ]
        topics.append(TxnOffsetCommitResponseTopic(topic.name, partitions))
    return TxnOffsetCommitResponse(topics=topics)


APIS = (Api(28, "TxnOffsetCommit", 0, 5, TXN_OFFSET_COMMIT_REQUEST, TXN_OFFSET_COMMIT_RESPONSE, txn_offset_commit),)
