"""Validates the settings and arguments that applications pass to the clients, and builds the errors for them. Pure."""

from penstock.client.errors import ClientClosedError, InvalidRequestError
from penstock.client.records import CommitPoint
from penstock.protocol.limits import MAX_MEMBER_ID
from penstock.protocol.reasons import Reason

MAX_OFFSET = (1 << 63) - 1
MAX_EPOCH = (1 << 31) - 1
_NAMES = {"Admin": "admin client", "KeyedTopic": "keyed topic"}


def invalid(message: str) -> InvalidRequestError:
    """Make the error of an invalid setting."""
    return InvalidRequestError(Reason.INVALID_ARGUMENT, message)


def not_open(client: str, *, is_async: bool) -> ClientClosedError:
    """Make the error of a client that was not opened, or was closed. `client` is the name of its class."""
    name = _NAMES.get(client, client.lower())
    use = (
        f"use `async with {client}(...)` or await open() first"
        if is_async
        else f"use `with {client}(...)` or open() first"
    )
    return ClientClosedError(Reason.NOT_SERVING, f"the {name} is not open: {use}")


def one_of(name: str, value: object, allowed: dict[str, object] | tuple[str, ...] | object) -> None:
    """Raise InvalidRequestError unless the value is one of the allowed names."""
    names = tuple(allowed) if isinstance(allowed, (dict, tuple)) else ()
    if value not in names:
        raise invalid(f"{name} is {value!r}, not one of {', '.join(names)}")


def between(name: str, value: float, low: float, high: float) -> None:
    """Raise InvalidRequestError unless the value is in the range."""
    if not low <= value <= high:
        raise invalid(f"{name} is {value}, not between {low} and {high}")


def shortened(text: str, size: int) -> str:
    """Return the beginning of the text, at most `size` bytes of UTF-8. Lone surrogates are escaped."""
    return text.encode(errors="backslashreplace")[:size].decode(errors="ignore")


def check_client_id(name: str | None) -> None:
    """Raise InvalidRequestError unless gRPC can send this name of a program with each call."""
    if name is not None and not (0 < len(name) <= MAX_MEMBER_ID and name.isascii() and name.isprintable()):
        raise invalid(f"client_id is {name!r:.300}, not 1 to {MAX_MEMBER_ID} printable ASCII characters")


def check_offset(offset: object) -> None:
    """Raise InvalidRequestError unless a record can have this offset."""
    if not _is_number(offset, MAX_OFFSET):
        raise invalid(f"an offset is an integer, 0 or more, and below 2**63; not {offset!r}")


def commit_point(at: int | CommitPoint) -> CommitPoint:
    """Make a CommitPoint from an offset or a CommitPoint. Raises InvalidRequestError for impossible values."""
    point = at if isinstance(at, CommitPoint) else CommitPoint(at)
    check_offset(point.offset)
    if point.leader_epoch is not None and not _is_number(point.leader_epoch, MAX_EPOCH):
        raise invalid(f"a leader epoch is an integer, 0 or more, and below 2**31; not {point.leader_epoch!r}")
    if not is_text(point.metadata):
        raise invalid(f"the metadata of an offset is text, not {point.metadata!r}")
    return point


def _is_number(value: object, most: int) -> bool:
    return isinstance(value, int) and 0 <= value <= most


def is_text(value: object) -> bool:
    """Return whether a value is a string that UTF-8 can encode."""
    try:
        return isinstance(value, str) and bool(value.encode() or not value)
    except UnicodeEncodeError:  # a lone surrogate
        return False
