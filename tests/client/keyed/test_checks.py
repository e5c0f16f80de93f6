"""What KeyedTopic refuses before it asks any node, and which conflicts it believes after a lost answer."""

import asyncio
import inspect
from collections.abc import Callable
from typing import Any

import pytest

from penstock.client import (
    ClientClosedError,
    InvalidRequestError,
    KeyedTopic,
    NewRecord,
    RequestTimeoutError,
    blocking,
)
from penstock.client.errors import make_error
from penstock.client.keyed.calls import is_lasting_conflict
from penstock.protocol.reasons import Reason
from tests.refusing import REFUSING

WRONG_CALLS: dict[str, Callable[[Any], object]] = {
    "key is a str, not bytes": lambda topic: topic.get("a"),
    "key is None": lambda topic: topic.get(None),
    "keys is a single bytes": lambda topic: topic.get_many(b"ab"),
    "partition is -1": lambda topic: topic.get(b"a", partition=-1),
    "partition is a str": lambda topic: topic.get(b"a", partition="0"),
    "timeout is -1": lambda topic: topic.get(b"a", timeout=-1),
    "an offset is an integer.*-1": lambda topic: list(topic.history(b"a", -1)),
    "an offset is an integer.*'3'": lambda topic: topic.append(b"a", [b"v"], expected_offset="3"),
    "values is a single bytes": lambda topic: topic.append(b"a", b"v", expected_offset=None),
    "values is a single NewRecord": lambda topic: topic.append(b"a", NewRecord(b"v"), expected_offset=None),
    "values is empty": lambda topic: topic.append(b"a", [], expected_offset=None),
    "value is an int": lambda topic: topic.append(b"a", [1], expected_offset=None),
    "has the key b'b'": lambda topic: topic.append(b"a", [NewRecord(b"v", b"b")], expected_offset=None),
    "request_id has 0": lambda topic: topic.append(b"a", [b"v"], expected_offset=None, request_id=""),
}


@pytest.mark.parametrize("problem", WRONG_CALLS)
def test_a_wrong_argument_is_named(problem: str) -> None:
    with blocking.KeyedTopic(REFUSING, "accounts") as topic, pytest.raises(InvalidRequestError, match=problem):
        WRONG_CALLS[problem](topic)


async def test_a_client_that_is_not_open_says_so() -> None:
    async with KeyedTopic(REFUSING, "accounts") as closed:
        assert await closed.get_many([]) == []
    with pytest.raises(ClientClosedError, match=r"the keyed topic is not open: use `async with KeyedTopic"):
        await closed.get(b"a")
    with pytest.raises(ClientClosedError, match=r"the keyed topic is not open: use `with KeyedTopic"):
        list(blocking.KeyedTopic(REFUSING, "accounts").history(b"a"))


async def test_another_event_loop_is_refused() -> None:
    async with KeyedTopic(REFUSING, "accounts") as topic:
        with pytest.raises(ClientClosedError, match="another event loop"):
            await asyncio.to_thread(asyncio.run, topic.get(b"a"))


async def test_an_append_that_reaches_no_node_has_had_no_effect() -> None:
    async with KeyedTopic(REFUSING, "accounts", timeout_ms=3_600_000) as topic:
        with pytest.raises(RequestTimeoutError):
            await topic.append(b"a", [b"v"], expected_offset=None, timeout=0.05)


def test_the_blocking_client_has_the_same_arguments_and_docstrings() -> None:
    for name in ("__init__", "get", "get_many", "history", "append"):
        there, here = getattr(KeyedTopic, name), getattr(blocking.KeyedTopic, name)
        assert repr(inspect.signature(here).parameters) == repr(inspect.signature(there).parameters)  # V and K differ
        assert here.__doc__ == there.__doc__


@pytest.mark.parametrize(
    ("expected", "found", "is_lasting"), [(5, 6, True), (5, None, True), (5, 4, False), (None, 6, False)]
)
def test_only_a_conflict_that_cannot_end_rules_out_an_earlier_attempt(expected, found, is_lasting) -> None:
    conflict = make_error(Reason.KEY_CHANGED, "", {} if found is None else {"offset": str(found)})
    assert is_lasting_conflict(expected, conflict) is is_lasting
    assert not is_lasting_conflict(expected, make_error(Reason.ACCESS_DENIED, ""))
