"""Logins by SASL without a node: which mechanisms are offered to whom, and what many failures cost."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.node.cluster.clock_trust import ClockSkewDetector
from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.access.authentication import Authenticator
from penstock.node.guard.access.authorizer import Authorizer
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.kafka.api import ConnectionState, DisconnectError, HandlerState, RequestContext
from penstock.node.kafka.authorization import open_permissions
from penstock.node.kafka.messages.sasl_authenticate import SaslAuthenticateRequest
from penstock.node.kafka.messages.sasl_handshake import SaslHandshakeRequest
from penstock.node.kafka.server import authentication
from penstock.node.process.clock import corrected_by, machine_ms, monotonic_ms
from penstock.node.settings.access import AccessSettings
from penstock.raft.metadata.access import NO_ACCESS_TABLE

pytestmark = pytest.mark.long


class Client:
    """Sends requests by one connection. All share the node's parts."""

    def __init__(self, services: Any, host: str = "127.0.0.1", *, is_encrypted: bool = False) -> None:
        connection = ConnectionState(1, host, is_encrypted=is_encrypted)
        self.context = RequestContext(1, "app", connection, services, open_permissions("SaslHandshake"))

    async def offered(self) -> tuple[str, ...]:
        return (await authentication.handshake(SaslHandshakeRequest("none"), self.context)).mechanisms

    async def fail(self) -> int:
        await authentication.handshake(SaslHandshakeRequest("PLAIN"), self.context)
        return (await authentication.authenticate(SaslAuthenticateRequest(b"nonsense"), self.context)).error_code


@pytest.fixture
def services() -> Any:
    authenticator = Authenticator(lambda: NO_ACCESS_TABLE, lambda subject: subject, lambda: 0)
    access = SimpleNamespace(
        authenticator=authenticator,
        audit=NoAuditLog(),
        authorizer=Authorizer(lambda: NO_ACCESS_TABLE, (), NoAuditLog(), is_current=lambda: True),
    )
    return SimpleNamespace(config=SimpleNamespace(access=AccessSettings()), access=access, state=HandlerState())


async def test_secrets_are_not_asked_for_where_others_can_read_them(services: Any) -> None:
    scram = ("SCRAM-SHA-256", "SCRAM-SHA-512")
    assert await Client(services, "192.0.2.1").offered() == scram
    for client in (Client(services), Client(services, "::1"), Client(services, "192.0.2.1", is_encrypted=True)):
        assert await client.offered() == (*scram, "PLAIN", "OAUTHBEARER")


async def test_only_some_failures_wait_for_their_answer(services: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(authentication, "MAX_FAILED", 2)
    outcomes = await asyncio.gather(*(Client(services).fail() for _ in range(4)), return_exceptions=True)
    assert outcomes[:2] == [58, 58]
    assert all(isinstance(outcome, DisconnectError) for outcome in outcomes[2:])
    assert await Client(services).fail() == 58  # there is capacity again


async def test_a_login_lasts_by_the_own_clock_although_a_neighbours_is_ahead(services: Any) -> None:
    expires_ms = machine_ms() + 3_600_000
    services.access.authenticator.by_token = lambda host, _: CallerIdentity("dave", host, "jwt", expires_ms=expires_ms)
    context, trust = Client(services).context, ClockSkewDetector()
    trust.on_cluster_time(machine_ms() + 86_400_000, monotonic_ms(), is_disputed=True)
    with corrected_by(trust.corrected, trust.agreed):
        await authentication.handshake(SaslHandshakeRequest("OAUTHBEARER"), context)
        told = await authentication.authenticate(SaslAuthenticateRequest(b"n,,\1auth=Bearer abc\1\1"), context)
    assert told.session_lifetime_ms == pytest.approx(3_600_000, abs=600_000)
