"""Checks the types of the fields of a record that a producer is given, and makes errors that say how to fix them.

A record is fixed when the call that sends it returns. So whoever keeps one for later keeps its `fixed_fields`. Keys and
values need no copy: only bytes are accepted, and those cannot change.
"""

import inspect
from collections.abc import Iterator, Mapping, Sequence
from operator import index
from types import CodeType
from typing import Any, SupportsIndex

lazy from google.protobuf.internal.containers import RepeatedCompositeFieldContainer

from penstock._listing import without_lazy_imports
from penstock.client.errors import InvalidRequestError, WrongTypeError
from penstock.client.records import Headers, NewRecord
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_REQUEST_ID
from penstock.protocol.reasons import Reason
lazy from penstock.v1.producer_service_pb2 import PublishRecord

__dir__ = without_lazy_imports(globals())

_ADVICE: dict[type, str] = {
    str: ": encode it, for example 'text'.encode()",
    bytearray: ": convert it, for example bytes(value)",
    memoryview: ": convert it, for example bytes(value)",
}


def check_record(
    topic: object, value: object, key: object = None, headers: object = (), partition: object = None
) -> None:
    """Raise WrongTypeError for the first field that has the wrong type."""
    error = wrong_type(topic, value, key, headers, partition)
    if error is not None:
        raise error


DEFERRING = inspect.CO_COROUTINE | inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
"""The flags of a function whose call only makes a coroutine or a generator."""


def check_callback(name: str, callback: object) -> None:
    """Raise WrongTypeError for a function that a call does not run. A wrapper of one is noticed by its result."""
    if type(code := getattr(callback, "__code__", None)) is CodeType and code.co_flags & DEFERRING:  # not a mock's
        raise never_runs(name)


def never_runs(name: str) -> WrongTypeError:
    """Make the error of a callback whose call only makes a coroutine or a generator."""
    text = f"{name} would never run, since its call only makes a coroutine or a generator: use a plain function"
    return WrongTypeError(Reason.INVALID_ARGUMENT, text)


def check_request_id(request_id: object) -> None:
    """Raise WrongTypeError or InvalidRequestError if this is no valid request id."""
    if not isinstance(request_id, str):
        text = f"request_id is {_kind(request_id)}, not a str: name the record, for example f'order-{{number}}'"
        raise WrongTypeError(Reason.INVALID_ARGUMENT, text)
    if not 0 < len(request_id) <= MAX_REQUEST_ID:
        text = f"request_id has {len(request_id)} characters, but must have 1 to {MAX_REQUEST_ID}"
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)
    try:
        request_id.encode()
    except UnicodeEncodeError:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"request_id {request_id!r} is not valid Unicode") from None


def wrong_type(
    topic: object, value: object, key: object = None, headers: object = (), partition: object = None
) -> WrongTypeError | None:
    """Make the error of the first field that has the wrong type, or return None if all types are right."""
    if is_plain(topic, value, key, headers, partition):
        return None
    problem = next(_problems(topic, value, key, headers, partition), None)
    return None if problem is None else WrongTypeError(Reason.INVALID_ARGUMENT, problem)


def fixed_fields[Stamp: (int, int | None)](
    headers: Headers, timestamp_ms: Stamp, partition: int | None
) -> tuple[Headers, Stamp, int | None]:
    """Return these fields in a form that the program cannot change. The headers must have passed `check_record`."""
    return (
        list(map(tuple, headers)) if headers else (),  # type: ignore[arg-type]  # each tuple is a pair
        timestamp_ms if type(timestamp_ms) is int else _fixed_number(timestamp_ms),
        partition if partition is None or type(partition) is int else _fixed_number(partition),
    )


def add_records(
    messages: RepeatedCompositeFieldContainer[PublishRecord], records: Sequence[NewRecord], now_ms: int
) -> list[int]:
    """Add records that have passed `check_record` to a request. Return their timestamps, which default to `now_ms`."""
    stamps = [now_ms if record.timestamp_ms is None else record.timestamp_ms for record in records]
    for record, stamp in zip(records, stamps, strict=True):
        new = messages.add(key=record.key, value=record.value, timestamp_ms=stamp)
        for name, content in record.headers:
            new.headers.add(key=name, value=content)
    return stamps


def _fixed_number(number: Any) -> Any:
    """Return the int that an object stands for, such as an array of NumPy. Anything else is left to be refused."""
    try:
        return index(number)
    except TypeError:
        return number


def refusal_of(error: Exception) -> PenstockError:
    """Return the error for a record's future or callback, if accepting the record raised `error`."""
    if isinstance(error, PenstockError):
        return error
    return InvalidRequestError(Reason.INVALID_ARGUMENT, f"the record cannot be sent: {error!r}")


def is_plain(topic: object, value: object, key: object, headers: object, partition: object) -> bool:
    """Return whether all fields have their usual types. This is several times as fast as a search for problems."""
    if type(headers) is not list and type(headers) is not tuple:
        return False
    for pair in headers:
        if type(pair) is not tuple or len(pair) != 2 or type(pair[0]) is not str or type(pair[1]) is not bytes:
            return False
    return (
        type(topic) is str
        and (value is None or type(value) is bytes)
        and (key is None or type(key) is bytes)
        and (partition is None or type(partition) is int)
    )


def _problems(topic: object, value: object, key: object, headers: object, partition: object) -> Iterator[str]:
    if not isinstance(topic, str):
        advice = ": decode it, for example b'orders'.decode()" if isinstance(topic, bytes) else ""
        yield f"topic is {_kind(topic)}, not a str{advice}"
    yield from _problems_of_content("value", value)
    yield from _problems_of_content("key", key)
    if partition is not None and not isinstance(partition, SupportsIndex):
        yield f"partition is {_kind(partition)}, not an int"
    if isinstance(headers, Mapping):
        yield f"headers is {_kind(headers)}, not a list of pairs: use list(headers.items())"
    if isinstance(headers, Iterator):
        yield f"headers is {_kind(headers)}, not a list of pairs: use list(headers)"
    try:
        pairs = [(name, content) for name, content in headers or ()]  # type: ignore[attr-defined]  # this is the check
    except TypeError, ValueError:
        yield "headers is not a list of pairs, such as [('name', b'value')]"
    else:
        for name, content in pairs:
            if not isinstance(name, str | bytes):
                yield f"header name {name!r} is {_kind(name)}, not a str"
            yield from _problems_of_content(f"header {name!r}", content)


def _problems_of_content(name: str, content: object) -> Iterator[str]:
    if content is not None and not isinstance(content, bytes):
        yield f"{name} is {_kind(content)}, not bytes{_ADVICE.get(type(content), '')}"


def _kind(thing: object) -> str:
    name = type(thing).__name__
    if name == "bytes":
        return name
    return f"{'an' if name[0] in 'aeiou' else 'a'} {name}"
