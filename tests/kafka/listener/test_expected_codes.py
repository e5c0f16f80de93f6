"""Which codes clients get: each reason for which a node refuses something, through each handler."""

import ast
import asyncio
import inspect
import random
import re
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, NoReturn

import pytest

from benchmarks.metadata.metadata_steps import large_image
from penstock.node.coordinators.transaction.owners import NO_OWNERS
from penstock.node.kafka.api import ConnectionState, HandlerState, RequestContext
from penstock.node.kafka.authorization import open_permissions
from penstock.node.kafka.errors import EXPECTED_CODES, LIMITS, ErrorCode
from penstock.node.kafka.groups import find_coordinator
from penstock.node.kafka.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from penstock.node.kafka.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
)
from penstock.node.kafka.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from penstock.node.kafka.messages.end_txn import EndTxnRequest
from penstock.node.kafka.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from penstock.node.kafka.messages.find_coordinator import FindCoordinatorRequest
from penstock.node.kafka.messages.heartbeat import HeartbeatRequest
from penstock.node.kafka.messages.init_producer_id import InitProducerIdRequest
from penstock.node.kafka.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from penstock.node.kafka.messages.leave_group import LeaveGroupRequest, MemberIdentity
from penstock.node.kafka.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from penstock.node.kafka.messages.metadata import MetadataRequest, MetadataRequestTopic
from penstock.node.kafka.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from penstock.node.kafka.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
)
from penstock.node.kafka.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from penstock.node.kafka.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from penstock.node.kafka.messages.share_acknowledge import (
    AcknowledgePartition,
    AcknowledgeTopic,
    ShareAcknowledgeRequest,
)
from penstock.node.kafka.messages.share_fetch import FetchPartition as SharedPartition
from penstock.node.kafka.messages.share_fetch import FetchTopic as SharedTopic
from penstock.node.kafka.messages.share_fetch import ShareFetchRequest
from penstock.node.kafka.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from penstock.node.kafka.messages.sync_group import SyncGroupRequest
from penstock.node.kafka.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from penstock.node.kafka.metadata import response
from penstock.node.kafka.server.versions import APIS
from penstock.node.process.counters import UNKNOWN_RACK, NodeCounters
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata.command import KAFKA_LEVEL
from tests.node.coordinators.group.membership.metadata import metadata

IMAGE = metadata(t=1).image
TOPIC_ID = IMAGE.topic_ids["t"]
OFFSET = OffsetCommitRequestPartition(0, 0)
REQUESTS = {
    "Produce": ProduceRequest(None, -1, 1000, [TopicProduceData("t", TOPIC_ID, [PartitionProduceData(0, b"")])]),
    "Fetch": FetchRequest(
        max_wait_ms=0, max_bytes=1, session_epoch=-1, topics=[FetchTopic("t", TOPIC_ID, [FetchPartition(0)])]
    ),
    "ListOffsets": ListOffsetsRequest(topics=[ListOffsetsTopic("t", [ListOffsetsPartition(0, -1, -3)])]),
    "OffsetForLeaderEpoch": OffsetForLeaderEpochRequest(
        topics=[OffsetForLeaderTopic("t", [OffsetForLeaderPartition(0)])]
    ),
    "FindCoordinator": FindCoordinatorRequest("g", coordinator_keys=["g"]),
    "JoinGroup": JoinGroupRequest("g", 10_000, 10_000, "m", None, "consumer", [JoinGroupRequestProtocol("range", b"")]),
    "SyncGroup": SyncGroupRequest("g", 5, "m"),
    "Heartbeat": HeartbeatRequest("g", 5, "m"),
    "LeaveGroup": LeaveGroupRequest("g", "m", [MemberIdentity("m")]),
    "ConsumerGroupHeartbeat": ConsumerGroupHeartbeatRequest("g", "m", 5),
    "ShareGroupHeartbeat": ShareGroupHeartbeatRequest("g", "m", 5),
    "ShareFetch": ShareFetchRequest("g", "m", topics=[SharedTopic(TOPIC_ID, [SharedPartition(0)])]),
    "OffsetCommit": OffsetCommitRequest(
        "g", 5, "m", topics=[OffsetCommitRequestTopic("t", TOPIC_ID, partitions=[OFFSET])]
    ),
    "OffsetFetch": OffsetFetchRequest(
        "g",
        [OffsetFetchRequestTopic("t", [0])],
        [OffsetFetchRequestGroup("g", topics=[OffsetFetchRequestTopics("t", TOPIC_ID, [0])])],
    ),
    "InitProducerId": InitProducerIdRequest("x", 1000),
    "AddPartitionsToTxn": AddPartitionsToTxnRequest(
        v3_and_below_transactional_id="x", v3_and_below_topics=[AddPartitionsToTxnTopic("t", [0])]
    ),
    "AddOffsetsToTxn": AddOffsetsToTxnRequest("x", 7, 0, "g"),
    "TxnOffsetCommit": TxnOffsetCommitRequest(
        "x", "g", 7, 0, topics=[TxnOffsetCommitRequestTopic("t", partitions=[TxnOffsetCommitRequestPartition(0, 0)])]
    ),
    "EndTxn": EndTxnRequest("x", 7, 0, committed=True),
}
NO_TRANSACTION = InitProducerIdRequest(None, 1000)
DETAILS = {"leader_epoch": "1", "end_offset": "0", "record": "0", "member_id": "m"}
"""What handlers read from an error."""


class Refusing:
    """A node that refuses everything for one reason, once the topic is found."""

    def __init__(self, reason: Reason, version: int, api: str) -> None:
        self._error = PenstockError(reason, reason.text, DETAILS)
        coordinators = SimpleNamespace(find=self._refuse, ensure_topic=self._refuse_later)
        locator = SimpleNamespace(
            topic_named=lambda name: IMAGE.topics[IMAGE.topic_ids[name]],
            topic_of=IMAGE.topics.__getitem__,
            locality_of=lambda _: UNKNOWN_RACK,
            counters=NodeCounters(),
            leader_of=self._refuse,
            known=self._refuse,
            late_schemas=SimpleNamespace(answer=lambda error: error),
            owners=NO_OWNERS,
        )
        services: Any = SimpleNamespace(
            image=IMAGE.__class__(**{**vars_of(IMAGE), "feature_level": KAFKA_LEVEL}),
            config=SimpleNamespace(limits=NodeLimits()),
            locator=locator,
            quotas=SimpleNamespace(table=dict, measures=[]),
            groups=SimpleNamespace(coordinators=coordinators),
            transactions=SimpleNamespace(coordinators=coordinators, find_present=self._refuse_later),
            state=HandlerState(),
            producer_ids=SimpleNamespace(next=self._refuse_later),
        )
        self.context = RequestContext(version, "app", ConnectionState(1, "127.0.0.1"), services, open_permissions(api))

    def _refuse(self, *_: object) -> NoReturn:
        raise self._error

    async def _refuse_later(self, *_: object) -> NoReturn:
        raise self._error


def vars_of(image: Any) -> dict[str, Any]:
    return {name: getattr(image, name) for name in image.__dataclass_fields__}


def codes(answer: Any) -> Iterator[int]:
    """All error codes in a response."""
    if hasattr(answer, "_asdict"):
        for name, value in answer._asdict().items():
            if name.endswith("error_code"):
                yield value
            yield from codes(value)
    elif isinstance(answer, list | tuple):
        for item in answer:
            yield from codes(item)


async def answered(api: str, request: Any, reason: Reason, version: int) -> set[int]:
    handle = next(one for one in APIS.values() if one.name == api).handle
    return set(codes(await handle(request, Refusing(reason, version, api).context))) - {ErrorCode.NONE}


@pytest.mark.parametrize("transactional_id", [None, "x"])
async def test_a_produce_without_partitions_is_answered(transactional_id: str | None) -> None:
    request = ProduceRequest(transactional_id, -1, 1000, [TopicProduceData("t", TOPIC_ID, [])])
    answer: Any = APIS[0].handle(request, Refusing(Reason.NOT_LEADER, 9, "Produce").context)
    await asyncio.sleep(0)
    assert [(topic.name, topic.partition_responses) for topic in answer.result().responses] == [("t", [])]


async def test_each_partition_of_a_produce_has_its_own_result_in_the_order_of_the_request() -> None:
    parts = [PartitionProduceData(index, memoryview(b"")) for index in (2, 0)]
    topics = [TopicProduceData("t", TOPIC_ID, parts), TopicProduceData("gone", TOPIC_ID, parts[::-1])]
    context = Refusing(Reason.NOT_ENOUGH_REPLICAS, 9, "Produce").context

    def topic_named(name: str) -> Any:
        if name != "t":
            raise PenstockError(Reason.UNKNOWN_TOPIC, "")
        return IMAGE.topics[TOPIC_ID]

    context.services.locator.topic_named = topic_named  # type: ignore[method-assign]  # a stand-in
    answer = await APIS[0].handle(ProduceRequest(None, -1, 1000, topics), context)
    refused, unknown = ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert [(topic.name, [one[:2] for one in topic.partition_responses]) for topic in answer.responses] == [
        ("t", [(2, refused), (0, refused)]),
        ("gone", [(0, unknown), (2, unknown)]),
    ]


@pytest.mark.parametrize("api", REQUESTS)
async def test_clients_know_each_code_that_they_can_get(api: str) -> None:
    served, known = next(one for one in APIS.values() if one.name == api), EXPECTED_CODES[api]
    requests = [REQUESTS[api], *([NO_TRANSACTION] if api == "InitProducerId" else [])]
    for reason in Reason:
        passes = reason.outcome is not Outcome.DEFINITE and reason not in LIMITS
        for version in range(served.first, served.last + 1):
            for request in requests:
                found = await answered(api, request, reason, version)
                assert found <= set(known.goes_on if passes else known.codes), (reason, version)
                assert found or ErrorCode.NONE in known.goes_on or reason in {Reason.DIVERGED, Reason.UNKNOWN_GROUP}


async def test_no_acknowledgement_gets_a_code_after_which_clients_send_it_again() -> None:
    """A release that comes twice would end the next delivery."""
    opening = REQUESTS["ShareFetch"]._replace(topics=())
    request = ShareAcknowledgeRequest(
        "g", "m", 1, topics=[AcknowledgeTopic(TOPIC_ID, [AcknowledgePartition(0, [(0, 0, [2])])])]
    )
    for reason in Reason:
        node = Refusing(reason, 2, "ShareAcknowledge")
        await APIS[78].handle(opening, node.context)
        (code,) = set(codes(await APIS[79].handle(request, node.context))) - {ErrorCode.NONE}
        known = EXPECTED_CODES["ShareAcknowledge"]
        assert code in (known.codes if reason.outcome is Outcome.DEFINITE or reason in LIMITS else known.goes_on)


def codes_named_by(handler):
    """The error codes in a handler, and in all that it uses of its own module but other handlers."""
    module = ast.parse(inspect.getsource(inspect.getmodule(handler)))
    unseen = {node.name: node for node in module.body if hasattr(node, "name")}
    unseen |= {ast.unparse(node.targets[0]): node for node in module.body if isinstance(node, ast.Assign)}
    used = [unseen.pop(handler.__qualname__.partition(".")[0])]
    for api in APIS.values():
        unseen.pop(api.handle.__name__, None)
    for node in used:
        used.extend(unseen.pop(each.id) for each in ast.walk(node) if isinstance(each, ast.Name) and each.id in unseen)
    source = "\n".join(map(ast.unparse, used))
    return {ErrorCode[name] for name in re.findall(rf"\b{ErrorCode.__name__}\.([A-Z_]+)", source)}


def test_a_handlers_own_refusals_are_in_the_table() -> None:
    assert ErrorCode.INVALID_REQUIRED_ACKS in codes_named_by(APIS[0].handle)
    for api in (*APIS.values(), *find_coordinator.APIS):  # the table has a wrapper of the latter
        if api.name in EXPECTED_CODES:
            allowed = {ErrorCode.NONE, *EXPECTED_CODES[api.name].codes}
            if api.name in ("AddOffsetsToTxn", "AddPartitionsToTxn"):  # they share a helper that has these for KIP-890
                allowed |= {ErrorCode.PRODUCER_FENCED, ErrorCode.TRANSACTION_ABORTABLE}
            if api.name == "ShareFetch":  # its row is that of a partition, and these are for the whole request
                allowed |= {ErrorCode.SHARE_SESSION_NOT_FOUND, ErrorCode.INVALID_SHARE_SESSION_EPOCH}
            assert codes_named_by(api.handle) <= allowed, api.name


@pytest.mark.parametrize(
    ("name", "code"),
    [
        ("my topic", ErrorCode.INVALID_TOPIC_EXCEPTION),
        ("", ErrorCode.INVALID_TOPIC_EXCEPTION),
        ("x" * 250, ErrorCode.INVALID_TOPIC_EXCEPTION),
        ("missing", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ("__consumer_offsets", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
    ],
)
def test_a_name_that_no_topic_can_have_is_told_from_a_missing_topic(name: str, code: ErrorCode) -> None:
    request = MetadataRequest([MetadataRequestTopic(name=name)])
    (topic,) = response(large_image(3, 0, 1, random.Random(0)), request, 1, open_permissions("Metadata")).topics
    assert topic.error_code == code


def test_the_table_has_all_that_producers_and_consumers_send() -> None:
    assert EXPECTED_CODES.keys() == REQUESTS.keys() | {"Metadata", "ShareAcknowledge"}


@pytest.mark.parametrize(
    ("api", "reason", "code"),
    [
        ("Fetch", Reason.LEADER_NOT_AVAILABLE, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        ("Fetch", Reason.OVERLOADED, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        ("OffsetCommit", Reason.OUTCOME_UNKNOWN, ErrorCode.NOT_COORDINATOR),
        ("SyncGroup", Reason.COORDINATOR_LOADING, ErrorCode.REBALANCE_IN_PROGRESS),
        ("JoinGroup", Reason.COORDINATOR_LOADING, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS),
        ("ConsumerGroupHeartbeat", Reason.STALE_GENERATION, ErrorCode.FENCED_MEMBER_EPOCH),
        ("ConsumerGroupHeartbeat", Reason.INSTANCE_IN_USE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS),
        ("TxnOffsetCommit", Reason.STALE_GENERATION, ErrorCode.ILLEGAL_GENERATION),
        ("TxnOffsetCommit", Reason.PARTITION_NOT_OWNED, ErrorCode.ILLEGAL_GENERATION),
        ("Produce", Reason.COORDINATOR_LOADING, ErrorCode.NOT_ENOUGH_REPLICAS),
        ("Produce", Reason.UNKNOWN_PRODUCER, ErrorCode.REQUEST_TIMED_OUT),
        ("Produce", Reason.INTERNAL, ErrorCode.REQUEST_TIMED_OUT),
        ("OffsetFetch", Reason.NOT_ENOUGH_REPLICAS, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS),
        ("InitProducerId", Reason.NO_CONTROLLER, ErrorCode.COORDINATOR_NOT_AVAILABLE),
    ],
)
async def test_a_code_has_the_same_outcome_as_the_reason(api: str, reason: Reason, code: ErrorCode) -> None:
    served = next(one for one in APIS.values() if one.name == api)
    assert await answered(api, REQUESTS[api], reason, served.last) == {code}


@pytest.mark.parametrize(
    ("api", "reason", "code"),
    [
        ("Produce", Reason.TRANSACTION_ABORTED, ErrorCode.INVALID_TXN_STATE),
        ("AddPartitionsToTxn", Reason.TRANSACTION_ABORTED, ErrorCode.UNKNOWN_PRODUCER_ID),
        ("AddOffsetsToTxn", Reason.TRANSACTION_ABORTED, ErrorCode.UNKNOWN_PRODUCER_ID),
        ("EndTxn", Reason.TRANSACTION_ABORTED, ErrorCode.UNKNOWN_PRODUCER_ID),
        ("TxnOffsetCommit", Reason.TRANSACTION_ABORTED, ErrorCode.ILLEGAL_GENERATION),
        ("TxnOffsetCommit", Reason.TRANSACTION_OVER, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS),
    ],
)
async def test_a_producer_that_keeps_its_epoch_aborts_and_goes_on(api: str, reason: Reason, code: ErrorCode) -> None:
    """After other codes it would end. INVALID_TXN_STATE is one of them, except in an answer to Produce."""
    assert await answered(api, REQUESTS[api], reason, 3) == {code}
