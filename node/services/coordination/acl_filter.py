"""Removes from answers about groups and transactions what the caller may not describe, as Kafka does.

The coordinator may be on another node, and ignores the caller's ACLs. So the node that the client called filters.
"""

import re
from collections.abc import Callable
from typing import Any

from penstock.node.guard.access.authorizer import CallerPermissions
from penstock.v1 import group_service_pb2 as group
from penstock.v1 import transaction_service_pb2 as transaction
from penstock.v1.access_service_pb2 import OPERATION_DESCRIBE, RESOURCE_TYPE_GROUP, RESOURCE_TYPE_TOPIC

_NAMED = re.compile(r"\btopic ([\w.-]+)")
"""Matches a topic's name in the cause of a rebalance."""


def show_offsets(answer: group.FetchOffsetsResponse, permissions: CallerPermissions) -> group.FetchOffsetsResponse:
    """Remove the offsets that the caller may not see."""
    _keep(answer.offsets, lambda offset: _topic(permissions, offset.topic))
    return answer


def show_group(answer: group.DescribeGroupResponse, permissions: CallerPermissions) -> group.DescribeGroupResponse:
    """Remove the partitions and subscriptions that the caller may not see."""
    if not permissions.is_enforced:
        return answer
    _keep(answer.partitions, lambda partition: _topic(permissions, partition.topic))
    for member in answer.members:
        _keep(member.partitions, lambda partition: _topic(permissions, partition.topic))
        _keep(member.subscription.topics, lambda topic: _topic(permissions, topic))
    answer.last_rebalance_cause = _cause(permissions, answer.last_rebalance_cause)
    return answer


def show_history(
    answer: group.ListGroupHistoryResponse, permissions: CallerPermissions
) -> group.ListGroupHistoryResponse:
    """Remove the commits that the caller may not see."""
    if not permissions.is_enforced:
        return answer
    _keep(answer.events, lambda event: not event.HasField("committed") or _topic(permissions, event.committed.topic))
    for event in answer.events:
        if event.HasField("rebalanced"):
            event.rebalanced.cause = _cause(permissions, event.rebalanced.cause)
    return answer


def show_participants(participants: Any, permissions: CallerPermissions) -> None:
    """Remove a transaction's partitions and groups that the caller may not see."""

    def is_visible(one: transaction.TransactionParticipant) -> bool:
        if one.group_id:
            return permissions.may(OPERATION_DESCRIBE, RESOURCE_TYPE_GROUP, one.group_id)
        return _topic(permissions, one.topic)

    _keep(participants, is_visible)


def _topic(permissions: CallerPermissions, name: str) -> bool:
    """Whether the caller may see a topic. A deleted one has no name."""
    return not name or permissions.may(OPERATION_DESCRIBE, RESOURCE_TYPE_TOPIC, name)


def _cause(permissions: CallerPermissions, text: str) -> str:
    return _NAMED.sub(lambda match: match[0] if _topic(permissions, match[1]) else "a topic", text)


def _keep(items: Any, is_visible: Callable[[Any], bool]) -> None:
    """Keep the visible items of a repeated field."""
    kept = [item for item in items if is_visible(item)]
    if len(kept) < len(items):
        del items[:]
        items.extend(kept)
