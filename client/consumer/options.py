"""What an application passes to a consumer, checked: settings, partitions and start positions. Pure.

The name of a setting ends in its unit.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, SupportsIndex, TypedDict, cast

import grpc

from penstock.client.checks import MAX_OFFSET, between, invalid, is_text, one_of
from penstock.client.consumer.listener import RebalanceListener
from penstock.client.errors import InvalidRequestError
from penstock.client.network.list_offsets import ISOLATIONS
from penstock.client.places import MOMENTS, AmbiguousTimeError, Place, PositionSyntaxError, named, parse_moment
from penstock.client.records import BeforeEnd, Isolation, Position, Timestamp, TopicPartition
from penstock.protocol.reasons import Reason

type Start = Literal["earliest", "latest", "error"] | Timestamp
"""Where reading begins in a partition without a position; see `Consumer`."""
REQUEST_TIMEOUT_MS = 30_000
POLL_RECORDS = 500
ENDS = ("earliest", "latest", "error")
MAX_RACK = 1024
"""The maximum length of a rack's name in characters, as for nodes."""


class GroupOptions(TypedDict, total=False):
    """The settings of a Consumer that concern its group, in a dictionary."""

    group: str | None
    topics: str | Sequence[str]
    pattern: str | None
    instance_id: str | None
    client_id: str | None
    assignor: Literal["sticky", "range", "roundrobin"] | None
    session_timeout_ms: int
    rebalance_timeout_ms: int
    max_poll_interval_ms: int
    auto_commit: bool
    auto_commit_interval_ms: int
    start: Start | str | None
    listener: RebalanceListener | None


class ConsumerOptions(GroupOptions, total=False):
    """The settings of a Consumer in a dictionary: `Consumer(bootstrap, **options)`."""

    queue: str | None
    ordered: bool | None
    lease_ms: int | None
    auto_extend_ms: int | None
    isolation: Isolation
    on_divergence: Literal["error", "continue"]
    check_crc: bool
    prefetch_bytes: int
    max_response_bytes: int
    request_timeout_ms: int
    credentials: grpc.ChannelCredentials | None
    address_map: Mapping[str, str] | None
    rack: str | None
    value_schema: Any
    key_schema: Any
    on_undecodable: Literal["error", "skip", "raw"]


@dataclass(frozen=True, slots=True)
class ConsumerConfig:
    """The settings of any consumer, checked. `Consumer` explains them; a test compares the defaults."""

    start: Start | None = None
    isolation: str = "read_committed"
    on_divergence: str = "error"
    check_crc: bool = True
    prefetch_bytes: int = 16 * 1024 * 1024
    max_response_bytes: int = 4 * 1024 * 1024
    request_timeout_ms: int = REQUEST_TIMEOUT_MS
    credentials: grpc.ChannelCredentials | None = None
    address_map: Mapping[str, str] | None = None
    rack: str | None = None

    def __post_init__(self) -> None:
        """Refuse what cannot work."""
        one_of("isolation", self.isolation, ISOLATIONS)
        if not (self.start is None or isinstance(self.start, Timestamp) or self.start in ENDS):
            raise invalid(f"start is {self.start!r}, not one of {', '.join(ENDS)}, or a Timestamp")
        one_of("on_divergence", self.on_divergence, ("error", "continue"))
        between("prefetch_bytes", self.prefetch_bytes, 1, 1 << 40)
        between("max_response_bytes", self.max_response_bytes, 1, 32 * 1024 * 1024)
        between("request_timeout_ms", self.request_timeout_ms, 1, 1 << 31)
        if self.rack is not None and not (is_text(self.rack) and len(self.rack) <= MAX_RACK):
            raise invalid(f"rack is {self.rack!r:.300}, not a valid text of up to {MAX_RACK} characters")

    @property
    def begin(self) -> Start:
        """Where reading begins in a partition without a position."""
        return "earliest" if self.start is None else self.start

    @property
    def after_deletion(self) -> Literal["earliest", "error"]:
        """Where reading goes on when the records at the position were deleted before they were read.

        `start` never skips records that are still there, so "latest" is an error here.
        """
        return "earliest" if self.start == "earliest" or isinstance(self.start, Timestamp) else "error"


# ---- Reads the partitions that an application passes: one, several, or a collection.

type PartitionOrMany = TopicPartition | Iterable[TopicPartition]


def partitions_of(*given: PartitionOrMany) -> list[TopicPartition]:
    """Return the partitions in the order given. Raises TypeError for anything else, and says what to pass."""
    return [partition for one in given for partition in _each(one)]


def _each(partition_or_many: Any) -> Iterator[TopicPartition]:
    if _is_partition(partition_or_many):
        yield TopicPartition(*partition_or_many)
        return
    if isinstance(partition_or_many, str) or not isinstance(partition_or_many, Iterable):
        raise _not_a_partition_error(partition_or_many)
    for partition in partition_or_many:
        if not _is_partition(partition):
            raise _not_a_partition_error(partition)
        yield TopicPartition(*partition)


def _is_partition(value: object) -> bool:
    """Tell a TopicPartition from a collection of two by its content, as both can be tuples. Lists come from JSON."""
    if not isinstance(value, tuple | list) or len(value) != 2:
        return False
    return isinstance(value[0], str) and isinstance(value[1], SupportsIndex)


def _not_a_partition_error(value: object) -> TypeError:
    return TypeError(f"{value!r} is no partition: pass TopicPartition('orders', 0), or a collection of them")


# ---- Where reading begins when the application names no position.

NO_START = "assign it with a start, such as start='earliest' or start='latest', or seek one"


class NoPositionError(InvalidRequestError):
    """The error of a partition that was assigned without a position, until a seek gives it one."""


def no_position(partition: TopicPartition) -> NoPositionError:
    """Make the error of a partition that has no position, because `start` is "error" or is not given."""
    text = f"{partition.topic}-{partition.partition} has no position, as none is given or start is 'error'"
    return NoPositionError(Reason.INVALID_ARGUMENT, f"{text}: {NO_START}")


def place_of(partition: TopicPartition, at: Position, now_ms: int) -> Place:
    """Check a position, and parse it if it is a text. Raises InvalidRequestError."""
    position = named(at, now_ms) if isinstance(at, str) else at
    if isinstance(position, int):
        if not 0 <= position <= MAX_OFFSET:
            raise invalid(f"offset {position} of {partition} is not 0 or more, and below 2**63")
    elif not isinstance(position, str | Timestamp | BeforeEnd):
        raise invalid(f"{position!r} is no position: give an offset, 'earliest', 'latest' or a Timestamp")
    return position


def setting_of(start: Start | str | None, now_ms: int) -> Start | None:
    """Return the setting `start`; if it is the text of a time, that Timestamp. Raises InvalidRequestError."""
    if not isinstance(start, str) or start in ENDS:
        return cast("Start | None", start)
    try:
        return Timestamp(parse_moment(start, now_ms))
    except AmbiguousTimeError as error:
        raise invalid(f"start {error}") from None
    except PositionSyntaxError:
        raise invalid(f"start is {start!r}, not one of {', '.join(ENDS)}, and no time: {MOMENTS}") from None


def start_of(start: Position | None, setting: Start | None) -> Position | Start:
    """Return the `start` of a call, or else that of the consumer, or else "error"."""
    if start is not None:
        return start
    return "error" if setting is None else setting


def positions_of(
    partitions: Iterable[TopicPartition] | Mapping[TopicPartition, Position],
    start: Position | None,
    setting: Start | None,
) -> dict[TopicPartition, Position | Start]:
    """Return the position of each partition: its own in a mapping, or else that of `start_of`."""
    if isinstance(partitions, Mapping):
        return {TopicPartition(*partition): at for partition, at in partitions.items()}
    return dict.fromkeys(partitions_of(partitions), start_of(start, setting))
