"""Wrong passwords from one address do not keep out those of another."""

import asyncio

import pytest

from penstock.node.guard.access.authentication import MAX_CHECKS, PasswordVerifier
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.access import NO_ACCESS_TABLE

pytestmark = pytest.mark.long


async def test_an_address_without_a_check_gets_one_when_the_line_is_full() -> None:
    verifier, hosts = PasswordVerifier(), ["stranger"] * (MAX_CHECKS + 1) + ["user"]
    checks = [verifier.credential(NO_ACCESS_TABLE, "nobody", "wrong", host) for host in hosts]
    results = await asyncio.gather(*checks, return_exceptions=True)
    assert [at for at, result in enumerate(results) if isinstance(result, PenstockError)] == [MAX_CHECKS]
    assert not verifier._running
