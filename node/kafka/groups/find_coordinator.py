"""Handles FindCoordinator: tells a client which node coordinates a group or a transactional id."""

from penstock.node.guard.access.call_rules import GROUP as RESOURCE_GROUP
from penstock.node.guard.access.call_rules import TRANSACTIONAL_ID
from penstock.node.kafka.api import KafkaApi, RequestContext
from penstock.node.kafka.errors import ErrorCode, expected, group_code
from penstock.node.kafka.messages.find_coordinator import (
    FIND_COORDINATOR_REQUEST,
    FIND_COORDINATOR_RESPONSE,
    Coordinator,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from penstock.node.kafka.metadata import address_of
from penstock.node.process.clock import loop_s
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import TRANSACTIONS_TOPIC, MetadataImage, PartitionInfo, transactions_index

GROUP, TRANSACTION = 0, 1
"""The values of a request's `key_type`."""
KEYS_SINCE = 4
"""From this version on, a request names several ids."""
MAX_KEYS = 1_000
NO_NODE = -1
FIND_TIMEOUT_S = 10.0
"""How long a call waits for the creation of the internal topic."""


async def find_coordinator(request: FindCoordinatorRequest, context: RequestContext) -> FindCoordinatorResponse:
    """Return the coordinators' addresses. The first call creates the internal topic that they lead."""
    keys = request.coordinator_keys if context.version >= KEYS_SINCE else [request.key]
    deadline = loop_s() + FIND_TIMEOUT_S
    coordinators = [await _find(key, request.key_type, context, deadline) for key in keys[:MAX_KEYS]]
    coordinators += [_refused(key, ErrorCode.INVALID_REQUEST, f"more than {MAX_KEYS} ids") for key in keys[MAX_KEYS:]]
    if context.version >= KEYS_SINCE:
        return FindCoordinatorResponse(coordinators=coordinators)
    _, node_id, host, port, code, text = coordinators[0]
    return FindCoordinatorResponse(0, code, text, node_id, host, port)


async def _find(key: str, key_type: int, context: RequestContext, deadline: float) -> Coordinator:
    services = context.services
    try:
        if key_type == GROUP:
            context.permissions.check(RESOURCE_GROUP, key)
            await services.groups.coordinators.ensure_topic(key, deadline - loop_s())
            partition = services.image.offsets_partition(key)
        elif key_type == TRANSACTION:
            context.permissions.check(TRANSACTIONAL_ID, key)
            await services.transactions.coordinators.ensure_topic(key, deadline - loop_s())
            partition = _transactions_partition(services.image, key)
        else:
            return _refused(
                key, ErrorCode.INVALID_REQUEST, f"type {key_type} is neither a group nor a transactional id"
            )
    except PenstockError as error:
        return _refused(key, expected("FindCoordinator", error, group_code(error)), error.message)
    node = None if partition is None else context.advertised.nodes.get(partition.leader)
    if node is None:
        return _refused(key, ErrorCode.COORDINATOR_NOT_AVAILABLE, "there is no coordinator at the moment")
    if node.kafka_address is None:
        text = f"the coordinator, node {node.node_id}, lacks the listener at which this client came in"
        return _refused(key, ErrorCode.COORDINATOR_NOT_AVAILABLE, text)
    return Coordinator(key, node.node_id, *address_of(node), ErrorCode.NONE, None)


def _transactions_partition(image: MetadataImage, transactional_id: str) -> PartitionInfo | None:
    topic = image.topics.get(image.topic_ids.get(TRANSACTIONS_TOPIC, b""))
    return None if topic is None else topic.partitions[transactions_index(transactional_id, len(topic.partitions))]


def _refused(key: str, code: int, text: str) -> Coordinator:
    return Coordinator(key, NO_NODE, "", NO_NODE, code, text)


APIS = (KafkaApi(10, "FindCoordinator", 0, 6, FIND_COORDINATOR_REQUEST, FIND_COORDINATOR_RESPONSE, find_coordinator),)
