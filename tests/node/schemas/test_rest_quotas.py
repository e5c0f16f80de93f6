"""Clients of the HTTP API that are above their limits."""

from collections.abc import AsyncIterator

import pytest

from penstock.client.local.ports import free_ports
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.guard.quotas.rules import rules_for
from penstock.node.schemas.rest.listener import SchemaRegistryListener
from penstock.node.settings.config import Endpoint
from penstock.raft.metadata.quotas import QuotaEntity
from tests.node.schemas.http_client import HttpClient
from tests.node.schemas.schema_node import SchemaNode, record

NOW_S = 1_000.0
"""The clock of the accounts stands still."""
BILLING = QuotaEntity(client_id="billing")


@pytest.fixture
async def quotas() -> QuotaManager:
    table: dict[QuotaEntity, dict[str, float]] = {}
    return QuotaManager(lambda: table, now_s=lambda: NOW_S)


@pytest.fixture
async def http(quotas: QuotaManager) -> AsyncIterator[HttpClient]:
    (port,) = free_ports(1)
    listener = SchemaRegistryListener(SchemaNode().registrar, Endpoint("127.0.0.1", port), quotas=quotas)
    await listener.start()
    client = HttpClient(port)
    yield client
    await client.close()
    await listener.stop(1.0)


def use(quotas: QuotaManager, key: str, seconds: float) -> None:
    """The client `billing` has used so much more than its limit."""
    rule = rules_for(quotas.table(), "ANONYMOUS", "billing")[key]
    quotas.accounts.charge(rule, (1 + seconds) * rule.limit, NOW_S)


async def test_who_has_written_too_much_is_told_when_to_come_again(http: HttpClient, quotas: QuotaManager) -> None:
    quotas.table()[BILLING] = {"producer_byte_rate": 1_000.0}
    body, billing = {"schema": record("x" * 20_000)}, {"User-Agent": "billing"}
    assert (await http.request("POST", "/subjects/a/versions", body, **billing)).status == 200
    refused = await http.request("POST", "/subjects/b/versions", body, **billing)
    assert (refused.status, refused.json["error_code"]) == (429, 429)
    assert "is above its producer_byte_rate at this node" in refused.json["message"]
    assert 15 <= int(refused.headers["retry-after"]) <= 30
    assert (await http.request("GET", "/subjects", **billing)).json == ["a"]
    assert (await http.request("POST", "/subjects/b/versions", body)).status == 200


@pytest.mark.parametrize("key", ["consumer_byte_rate", "request_percentage"])
async def test_who_is_a_little_above_a_limit_waits_and_is_told(
    http: HttpClient, quotas: QuotaManager, key: str
) -> None:
    quotas.table()[BILLING] = {key: 1_000_000.0}
    use(quotas, key, 0.05)
    answer = await http.request("GET", "/subjects", **{"User-Agent": "billing"})
    assert (answer.status, answer.json) == (200, [])
    assert 49 <= int(answer.headers["penstock-throttle-time-ms"]) <= 51
    assert "penstock-throttle-time-ms" not in (await http.request("GET", "/subjects")).headers


async def test_what_clients_read_and_the_time_it_takes_are_counted(http: HttpClient, quotas: QuotaManager) -> None:
    await http.request("POST", "/subjects/a/versions", {"schema": record("x" * 20_000)})
    quotas.table()[BILLING] = {"consumer_byte_rate": 1_000.0, "request_percentage": 0.000_001}
    assert (await http.request("GET", "/schemas/ids/1", **{"User-Agent": "billing"})).status == 200
    meter = quotas.meter("ANONYMOUS", "billing")
    assert meter.pause_s("consumer_byte_rate") > 15
    assert meter.pause_s("request_percentage") > 0
