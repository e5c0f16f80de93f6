"""Reads what a member asks for in JoinGroup or in its first ConsumerGroupHeartbeat. Pure.

Owns the limits of these requests. The names of assignors are those of Kafka's clients.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

from penstock.node.coordinators.group.membership.join_request import MAX_POLL_INTERVAL_MS, invalid
from penstock.node.listeners.kafka.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from penstock.protocol.limits import MAX_MEMBER_HOST, MAX_MEMBER_ID
from penstock.raft.metadata.image import MemberInfo
from penstock.v1 import group_service_pb2 as pb

CONSUMER = "consumer"
"""The protocol type of consumers, whose partitions the server assigns."""
MAX_METADATA_BYTES = 1 << 20
"""What a member may say about itself in JoinGroup, for all its protocols."""
ASSIGNORS = {
    "range": pb.ASSIGNOR_RANGE,
    "roundrobin": pb.ASSIGNOR_ROUND_ROBIN,
    "RoundRobinAssigner": pb.ASSIGNOR_ROUND_ROBIN,  # KafkaJS
    "sticky": pb.ASSIGNOR_STICKY,
    "cooperative-sticky": pb.ASSIGNOR_STICKY,
    "uniform": pb.ASSIGNOR_STICKY,  # KIP-848
}
_GIVEN_END = re.compile(r"-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\Z")


class Who(NamedTuple):
    """A member's process."""

    client_id: str
    host: str


def known_protocol(protocols: Sequence[JoinGroupRequestProtocol]) -> JoinGroupRequestProtocol | None:
    """Return the first protocol whose assignor the server has, or None."""
    return next((protocol for protocol in protocols if protocol.name in ASSIGNORS), None)


def new_member_id(client_id: str, unique: str) -> str:
    """Return a member id that people recognize in lists, as Kafka does."""
    return f"{client_id[: MAX_MEMBER_ID - len(unique) - 1]}-{unique}"


def is_given(member_id: str) -> bool:
    """Return whether this is an id that JoinGroup gives. Members of the newer protocol have a bare UUID."""
    return _GIVEN_END.search(member_id) is not None


def check_texts(member_id: str, instance_id: str | None, client_id: str) -> None:
    """Raise INVALID_ARGUMENT if one is too long."""
    texts = {"the member id": member_id, "group.instance.id": instance_id or "", "the client id": client_id}
    for what, text in texts.items():
        if len(text) > MAX_MEMBER_ID:
            raise invalid(f"{what} has {len(text)} characters, the limit is {MAX_MEMBER_ID}")


def classic_member(request: JoinGroupRequest, assignor: int, who: Who) -> MemberInfo:
    """Return the member without its subscription. Its session_timeout is checked already."""
    rebalance_ms = request.rebalance_timeout_ms if request.rebalance_timeout_ms > 0 else request.session_timeout_ms
    return MemberInfo(
        member_id=request.member_id,
        instance_id=request.group_instance_id or "",
        client_id=who.client_id,
        host=who.host[:MAX_MEMBER_HOST],
        assignor=assignor,
        session_timeout_ms=request.session_timeout_ms,
        rebalance_timeout_ms=min(rebalance_ms, MAX_POLL_INTERVAL_MS),
    )
