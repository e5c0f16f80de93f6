"""Certificates of clients at the ports for Kafka's clients and for the schema registry: who is refused, and why."""

import asyncio
import ssl
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.client.local.ports import free_ports
from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.quotas.meter import UNLIMITED
from penstock.node.kafka.api import HandlerState
from penstock.node.kafka.server.listener import KafkaListener
from penstock.node.network.in_flight_limit import InFlightLimit
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.process.counters import NodeCounters
from penstock.node.schemas.rest.listener import SchemaRegistryListener
from penstock.node.settings.config import Endpoint, NodeLimits
from penstock.node.settings.tls import ClientTlsSettings
from penstock.raft.metadata.view import MetadataCache
from tests.certificates import YESTERDAY, Authority
from tests.node.schemas.schema_node import SchemaNode

pytestmark = pytest.mark.long

HERE = "127.0.0.1"


def kafka(address: Endpoint, tls: ClientListenerTls) -> KafkaListener:
    services: Any = SimpleNamespace(
        config=SimpleNamespace(limits=NodeLimits(), client_listen=address),
        access=SimpleNamespace(audit=NoAuditLog()),
        locator=SimpleNamespace(counters=NodeCounters()),
        quotas=UNLIMITED,
        view=MetadataCache(),
        state=HandlerState(),
        in_flight=InFlightLimit(NodeLimits().produce_node_bytes),
    )
    return KafkaListener(services, address, tls)


def schemas(address: Endpoint, tls: ClientListenerTls) -> SchemaRegistryListener:
    return SchemaRegistryListener(SchemaNode().registrar, address, tls)


REQUESTS = {
    kafka: struct.pack(">ihhih", 10, 18, 0, 7, -1),  # ApiVersions
    schemas: b"GET /subjects HTTP/1.1\r\nHost: x\r\n\r\n",
}


@pytest.fixture(params=REQUESTS, ids=lambda new: new.__name__)
def new(request: pytest.FixtureRequest) -> Callable[..., Any]:
    """Make a listener."""
    return request.param


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@asynccontextmanager
async def running(new: Callable[..., Any], authority: Authority, **settings: Any) -> AsyncIterator[int]:
    """Start a listener, and return its port."""
    node, (port,) = authority.issue("node"), free_ports(1)
    security = ClientListenerTls(ClientTlsSettings(node.certificate, node.key, client_ca=authority.path, **settings))
    listener = new(Endpoint(HERE, port), security)
    await listener.start()
    try:
        yield port
    finally:
        await listener.stop(1.0)


async def is_answered(port: int, context: ssl.SSLContext, request: bytes) -> bool:
    async with asyncio.timeout(60):
        try:
            reader, writer = await asyncio.open_connection(HERE, port, ssl=context)
            writer.write(request)
            answer = await reader.read(1)
        except OSError:
            return False
        writer.close()
        return bool(answer)


@pytest.mark.parametrize("shown", ["ended", "stranger", "nothing"])
async def test_a_certificate_that_is_not_good_enough_is_refused(
    new: Callable[..., Any], authority: Authority, tmp_path: Path, shown: str, caplog: pytest.LogCaptureFixture
) -> None:
    ended = authority.issue("ended", not_after=YESTERDAY).context(authority.path)
    stranger = Authority(tmp_path, "other").issue("stranger").context(authority.path)
    context, reason = {
        "ended": (ended, "certificate has expired"),
        "stranger": (stranger, "unable to get local issuer certificate"),
        "nothing": (authority.context(), "peer did not return a certificate"),
    }[shown]
    async with running(new, authority, client_certificates="required") as port:
        assert not await is_answered(port, context, REQUESTS[new])
        assert reason in caplog.text.lower()
        assert await is_answered(port, authority.issue("alice").context(authority.path), REQUESTS[new])


async def test_a_certificate_may_be_left_out_where_none_is_needed(
    new: Callable[..., Any], authority: Authority
) -> None:
    async with running(new, authority) as port:
        assert await is_answered(port, authority.context(), REQUESTS[new])
