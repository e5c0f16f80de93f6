"""The compiled functions, if setup.py has built them. Otherwise, and with PENSTOCK_PURE=1, stand-ins return None."""

import os
from typing import TypeVar

__all__ = ["check_wanted", "decline", "read_records"]

R = TypeVar("R", bound=tuple[object, ...])


def decline(data: bytes, count: int, like: R, has_own_times: bool, /) -> list[R] | None:  # noqa: ARG001 - see below
    """Return the records of a serialized RecordSet as tuples `like` this one, which has the fields of a client's
    Record: its offset and timestamp are those that the deltas count from.

    Without `has_own_times`, all records have that timestamp. The result is None if there are not `count` records, or
    they are not encoded in the usual way. Then the caller must read them by itself, as it must where nothing is
    compiled.
    """
    return None


def check_wanted() -> None:
    """Raise ImportError if the environment has PENSTOCK_PURE=1. Called before a compiled module is imported."""
    if os.environ.get("PENSTOCK_PURE", "") not in ("", "0"):
        raise ImportError("PENSTOCK_PURE is set")


try:
    check_wanted()
    from penstock.protocol.compiled_records import read_records
except ImportError:
    read_records = decline
