"""The settings of `read_table` and `read_pieces`, and their validation. `read_table` explains them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, TypedDict, get_args

import grpc

from penstock.client.checks import between, commit_point, invalid, one_of
from penstock.client.places import FoundPlace, named
from penstock.client.records import BeforeEnd, CommitPoint, Position, Timestamp

type Bootstrap = str | Sequence[str]
type DataFormat = Literal["auto", "schema", "json", "text", "bytes"]
type Bound = Position | datetime | Mapping[int, int | CommitPoint]
"""One end of a range, as the application gives it."""
type ParsedBound = FoundPlace | CommitPoint | dict[int, CommitPoint]
MAX_PIECE_ROWS = 10_000_000
MAX_PIECE_BYTES = 256 * 1024 * 1024
"""The limit for a "piece" (one table of `read_pieces`). It keeps a column below the 2 GiB of Arrow's strings."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class TableOptions(TypedDict, total=False):
    """The keyword arguments of `read_table` and `read_pieces`."""

    since: Bound
    until: Bound
    latest: bool
    partitions: Sequence[int] | None
    value_format: DataFormat
    key_format: DataFormat
    columns: Mapping[str, Any] | None
    on_deleted: Literal["error", "skip"]
    max_rows: int
    max_bytes: int
    request_timeout_ms: int | None
    credentials: grpc.ChannelCredentials | None
    address_map: Mapping[str, str] | None
    rack: str | None


@dataclass(frozen=True, slots=True)
class TableConfig:
    """The settings of TableOptions with their defaults."""

    since: Bound = "earliest"
    until: Bound = "latest"
    latest: bool = False
    partitions: Sequence[int] | None = None
    value_format: DataFormat = "auto"
    key_format: DataFormat = "auto"
    on_deleted: Literal["error", "skip"] = "error"
    max_rows: int = 50_000
    max_bytes: int = 16 * 1024 * 1024
    request_timeout_ms: int | None = None
    credentials: grpc.ChannelCredentials | None = None
    address_map: Mapping[str, str] | None = None
    rack: str | None = None
    columns: Mapping[str, Any] | None = None

    def __post_init__(self) -> None:
        """Refuse what cannot work."""
        one_of("value_format", self.value_format, get_args(DataFormat.__value__))
        one_of("key_format", self.key_format, get_args(DataFormat.__value__))
        one_of("on_deleted", self.on_deleted, ("error", "skip"))
        between("max_rows", self.max_rows, 1, MAX_PIECE_ROWS)
        between("max_bytes", self.max_bytes, 1, MAX_PIECE_BYTES)

    def bounds(self, now_ms: int) -> tuple[ParsedBound, ParsedBound]:
        """Return `since` and `until`, parsed. Raises InvalidRequestError."""
        since, until = _parsed("since", self.since, now_ms), _parsed("until", self.until, now_ms)
        if isinstance(since, Timestamp) and isinstance(until, Timestamp) and since > until:
            raise invalid(f"until ({self.until}) is before since ({self.since})")
        return since, until


def _parsed(name: str, bound: object, now_ms: int) -> ParsedBound:
    if isinstance(bound, Mapping):
        # Offsets that were saved as JSON have lists for CommitPoints, and strings for partition numbers.
        points = {int(partition): CommitPoint(*at) if isinstance(at, list) else at for partition, at in bound.items()}
        return {partition: commit_point(at) for partition, at in points.items()}
    if isinstance(bound, datetime):
        if bound.utcoffset() is None:
            raise invalid(f"{name} is a datetime without a time zone: give it one, such as datetime.UTC")
        return Timestamp(-((_EPOCH - bound) // timedelta(milliseconds=1)))  # rounded up
    if isinstance(bound, str):
        position = named(bound, now_ms)
        return CommitPoint(position) if isinstance(position, int) else position
    if isinstance(bound, int):
        return commit_point(bound)
    if isinstance(bound, Timestamp | BeforeEnd):
        return bound
    raise invalid(f"{name} is {bound!r}, not an offset, a datetime, a text like '-2h', or a mapping of offsets")
