"""Parses and validates the requests of the gRPC calls Subscribe and Acknowledge. Pure."""

from collections.abc import Mapping
from typing import Literal, NamedTuple, Self

from penstock.node.coordinators.group.membership.subscription import check_subscription
from penstock.node.services.records.consumer_service import check_isolation
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUP_ID
from penstock.protocol.reasons import Reason
from penstock.v1 import common_pb2
from penstock.v1 import consumer_service_pb2 as pb

DEFAULT_RECORDS, MAX_RECORDS = 500, 10_000
"""The default and the maximum number of records in one response."""
DEFAULT_UNACKNOWLEDGED, MAX_UNACKNOWLEDGED = 10_000, 1_000_000
DEFAULT_ACKNOWLEDGE_MS, MIN_ACKNOWLEDGE_MS, MAX_ACKNOWLEDGE_MS = 300_000, 1_000, 43_200_000
MAX_STARTS = 10_000
"""The maximum number of partitions whose start offset a request may name."""
_ONLY_IN_GROUPS = ("max_unacknowledged", "acknowledge_timeout", "auto_acknowledge")
_PARTS = 4  # the fields of a SubscribeAckToken
MAX_DIGITS = 19  # a token's numbers have fewer digits than this


class SubscribeOptions(NamedTuple):
    """A checked SubscribeRequest, with the defaults filled in."""

    topics: tuple[str, ...]
    pattern: str  # an RE2 pattern that selects further topics, or empty
    group: str
    latest: bool  # begin at the end of the partitions, not at their start
    since_ms: int | None  # begin at the first record with this time or a later one
    offsets: Mapping[tuple[str, int], int]
    """The start offsets, by topic and partition."""
    until_end: bool  # end the stream after the records that exist now
    read_committed: bool
    as_text: bool  # send keys and values that are UTF-8 as text
    max_records: int  # in one response
    max_unacknowledged: int  # the stream pauses while this many records are unacknowledged
    acknowledge_timeout_ms: int
    auto_acknowledge: bool  # the node acknowledges each response before it sends it
    keepalive_interval_ms: int = 0
    """The interval of empty keep-alive responses, or 0 for none."""


def options_of(request: pb.SubscribeRequest) -> SubscribeOptions:
    """Check a request. Raises INVALID_ARGUMENT, INVALID_SUBSCRIPTION, INVALID_GROUP_ID."""
    topics, pattern = _selection(request)
    isolation = request.isolation if request.HasField("isolation") else common_pb2.ISOLATION_READ_COMMITTED
    check_isolation(isolation)
    if request.latest and request.HasField("since"):
        raise _invalid("latest and since are set: reading can begin at one of them")
    _check_group(request)
    return SubscribeOptions(
        topics=topics,
        pattern=pattern,
        group=request.group,
        latest=request.latest,
        since_ms=_since_ms(request),
        offsets=_offsets(request),
        until_end=request.until_end,
        read_committed=isolation == common_pb2.ISOLATION_READ_COMMITTED,
        as_text=request.text,
        max_records=_number(request, "max_records", DEFAULT_RECORDS, MAX_RECORDS),
        max_unacknowledged=_number(request, "max_unacknowledged", DEFAULT_UNACKNOWLEDGED, MAX_UNACKNOWLEDGED),
        acknowledge_timeout_ms=_duration_ms(request, "acknowledge_timeout", DEFAULT_ACKNOWLEDGE_MS),
        auto_acknowledge=request.auto_acknowledge,
        keepalive_interval_ms=_duration_ms(request, "keepalive_interval", 0),
    )


def _selection(request: pb.SubscribeRequest) -> tuple[tuple[str, ...], str]:
    if request.offsets and not request.topics and not request.pattern:
        return (), ""
    subscription = check_subscription(request.topics, request.pattern)
    return subscription.topics, subscription.pattern


def _check_group(request: pb.SubscribeRequest) -> None:
    if len(request.group) > MAX_GROUP_ID:
        text = f"group has {len(request.group)} characters, the limit is {MAX_GROUP_ID}"
        raise PenstockError(Reason.INVALID_GROUP_ID, text)
    if request.group and request.offsets:
        raise _invalid("offsets and group are set: a group goes on after what it has acknowledged")
    if not request.group:
        for name in _ONLY_IN_GROUPS:
            if name in {field.name for field, _ in request.ListFields()}:
                raise _invalid(f"{name} is set, but no group: without one nothing is acknowledged")


def _since_ms(request: pb.SubscribeRequest) -> int | None:
    if not request.HasField("since"):
        return None
    since = request.since
    if not 0 <= since.nanos < 1_000_000_000:
        raise _invalid(f"since.nanos is {since.nanos}, not 0 to 999999999")
    return since.seconds * 1000 + -(-since.nanos // 1_000_000)  # rounds up


def _offsets(request: pb.SubscribeRequest) -> dict[tuple[str, int], int]:
    if len(request.offsets) > MAX_STARTS:
        raise _invalid(f"offsets names {len(request.offsets)} partitions, the limit is {MAX_STARTS}")
    for start in request.offsets:
        if start.offset < 0:
            raise _invalid(f"offset {start.offset} of {start.topic}-{start.partition} is negative")
    return {(start.topic, start.partition): start.offset for start in request.offsets}


def _number(request: pb.SubscribeRequest, name: str, default: int, most: int) -> int:
    value: int = getattr(request, name)
    if value > most:
        raise _invalid(f"{name} is {value}, the limit is {most}")
    return value or default


def _duration_ms(
    request: pb.SubscribeRequest, name: Literal["acknowledge_timeout", "keepalive_interval"], default_ms: int
) -> int:
    if not request.HasField(name):
        return default_ms
    duration = getattr(request, name)
    duration_ms: int = duration.seconds * 1000 + duration.nanos // 1_000_000
    if not MIN_ACKNOWLEDGE_MS <= duration_ms <= MAX_ACKNOWLEDGE_MS:
        text = f"from {MIN_ACKNOWLEDGE_MS // 1000} s to {MAX_ACKNOWLEDGE_MS // 3_600_000} h"
        raise _invalid(f"{name} is {duration_ms} ms, not {text}")
    return duration_ms


def _invalid(text: str) -> PenstockError:
    return PenstockError(Reason.INVALID_ARGUMENT, text)


class SubscribeAckToken(NamedTuple):
    """The `position` of a response, which the client passes to Acknowledge. It tells any node where the stream is."""

    group: str
    node_id: int
    """The node that serves the stream."""
    subscription: str
    """Identifies the stream. Cannot be guessed."""
    number: int
    """The response's number in its stream, starting at 1."""

    def __str__(self) -> str:
        return ":".join(map(str, self))

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the `position` that a client has sent. Raises INVALID_ARGUMENT."""
        parts = text.rsplit(":", _PARTS - 1)  # only the group may have colons
        if len(parts) == _PARTS and all(part.isdecimal() and part.isascii() for part in (parts[1], parts[3])):
            group, node_id, subscription, number = parts
            if group and max(len(node_id), len(number)) < MAX_DIGITS:
                return cls(group, int(node_id), subscription, int(number))
        shortened = text if len(text) <= 100 else f"{text[:100]}..."
        problem = "is missing" if not text else f"{shortened!r} is none"
        text = f"position {problem}: send the one of a SubscribeResponse unchanged"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)


def over() -> PenstockError:
    """Make the error for an acknowledgement whose stream has already ended."""
    text = "the stream of this position has ended; what was not acknowledged is sent again to other members"
    return PenstockError(Reason.SUBSCRIPTION_ENDED, text)
