"""The attempts to connect to the addresses of one name."""

import asyncio
import socket

import pytest

from penstock.node.network.loop_grpc import dialing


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
    attempts = dialing.ended_attempts([silent, answering], 1)
    assert (await anext(attempts))[0] == answering
    with pytest.raises(StopIteration):
        attempts.aclose().send(None)
    await cancelled.wait()
