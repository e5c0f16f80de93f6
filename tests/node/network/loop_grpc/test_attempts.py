"""The attempts to connect to the addresses of one name."""

import asyncio
import socket
from unittest import mock

import pytest

from penstock.node.process.clock import loop_s
from penstock.protocol.loop_grpc import dialing
from tests.node.services.records.test_publish_fates import in_virtual_time


async def test_ending_the_other_attempts_lets_no_turn_of_the_loop_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    """A connection that closed in such a turn would become the channel's own, dead."""
    silent, answering = (dialing.ResolvedAddress(socket.AF_INET, ("127.0.0.1", port)) for port in (1, 2))
    cancelled = asyncio.Event()

    async def connect(target: dialing.ResolvedAddress, _timeout_s: float) -> None:
        if target == silent:
            try:
                await asyncio.Event().wait()
            finally:
                cancelled.set()

    monkeypatch.setattr(dialing, "connect", connect)
    monkeypatch.setattr(dialing, "NEXT_ADDRESS_S", 0)
    attempts = dialing.ended_attempts([silent, answering], 1, mock.AsyncMock(), mock.Mock())
    assert (await anext(attempts))[0] == answering
    with pytest.raises(StopIteration):
        attempts.aclose().send(None)
    await cancelled.wait()


def test_an_address_that_accepts_and_does_not_greet_holds_up_the_next_little(monkeypatch: pytest.MonkeyPatch) -> None:
    """The last two greet at the same moment, so one connection is left over."""
    targets = [dialing.ResolvedAddress(socket.AF_INET, ("127.0.0.1", port)) for port in (1, 2, 3)]
    monkeypatch.setattr(dialing, "connect", mock.AsyncMock(side_effect=lambda target, _: target))
    discarded: list[dialing.ResolvedAddress] = []

    async def scene() -> float:
        began_s, all_have_begun = loop_s(), asyncio.Event()

        async def greet(target: dialing.ResolvedAddress) -> dialing.ResolvedAddress:
            if target == targets[2]:
                all_have_begun.set()
            await (asyncio.Event() if target == targets[0] else all_have_begun).wait()
            return target

        attempts = dialing.ended_attempts(targets, 1, greet, discarded.append)
        assert (await anext(attempts))[1].result() == targets[1]
        await attempts.aclose()
        return loop_s() - began_s

    assert in_virtual_time(scene()) == pytest.approx(2 * dialing.NEXT_ADDRESS_S)
    assert discarded == targets[2:]
