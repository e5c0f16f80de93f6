"""The compiled functions, if setup.py has built them. Otherwise, and with PENSTOCK_PURE=1, stand-ins return None."""

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

__all__ = [
    "check_wanted",
    "checked_header",
    "checked_kafka_header",
    "count_fields",
    "decline",
    "decline_to_write",
    "kafka_times",
    "read_tuple",
    "write_records",
    "write_tuple",
]

R = TypeVar("R", bound=tuple[object, ...])


def decline(data: bytes, count: int, like: R, has_own_times: bool, /) -> list[R] | None:  # noqa: ARG001 - see below
    """Return the records of a serialized RecordSet as tuples `like` this one, which has the fields of a client's
    Record: its offset and timestamp are those that the deltas count from.

    Without `has_own_times`, all records have that timestamp. The result is None if there are not `count` records, or
    they are not encoded in the usual way. Then the caller must read them by itself, as it must where nothing is
    compiled.
    """
    return None


def decline_to_write(
    values: Sequence[bytes | None],  # noqa: ARG001 - as above, and so are the others
    keys: Sequence[bytes | None] | None,  # noqa: ARG001
    headers: Mapping[int, bytes],  # noqa: ARG001
    stamps: Sequence[tuple[int, int]],  # noqa: ARG001
    first: int,  # noqa: ARG001
    base_timestamp_ms: int,  # noqa: ARG001
    /,
) -> bytes | None:
    """Return what `record_set.encode_record_set` returns, or None if the arguments are not lists and a dict."""
    return None


def decline_header(payload: bytes, kind: type[R], extend: Callable[[int, bytes], int], /) -> R | None:
    """Return the header of a batch whose form and CRC are right. `extend` continues a CRC-32C.

    The result is None if the batch is damaged, or not encoded as producers do it.
    """
    del payload, kind, extend
    return None


def decline_times(data: bytes, start: int, count: int, base_ms: int, /) -> tuple[int, int] | None:
    """Return the two timestamps of `kafka_survey.RecordSurvey` for the records from `start` on.

    The result is None unless they are `count` intact records with the offsets 0, 1, 2 and so on.
    """
    del data, start, count, base_ms
    return None


def decline_message(form: object, given: Any, /) -> Any:
    """Convert a serialized message to its tuple or back (see `messages`). Return None for an unusual message."""
    del form, given


def check_wanted() -> None:
    """Raise ImportError if the environment has PENSTOCK_PURE=1. Called before a compiled module is imported."""
    if os.environ.get("PENSTOCK_PURE", "") not in ("", "0"):
        raise ImportError("PENSTOCK_PURE is set")


try:
    check_wanted()
    from penstock.protocol.compiled_headers import checked_header, checked_kafka_header, kafka_times
except ImportError:
    checked_header = checked_kafka_header = decline_header
    kafka_times = decline_times

try:
    check_wanted()
    from penstock.protocol.compiled_messages import count_fields, read_tuple, write_tuple
except ImportError:
    count_fields = read_tuple = write_tuple = decline_message

try:
    check_wanted()
    from penstock.protocol.compiled_record_set import write_records
except ImportError:
    write_records = decline_to_write
