"""Who uses how much, as one node counts it."""

import pytest

from penstock.node.guard.quotas import meter as meters
from penstock.node.guard.quotas import usage
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.guard.quotas.rules import CONSUMED, PRODUCED, REQUESTS
from penstock.node.guard.quotas.usage import GRPC, KAFKA, MeteredCaller, MeteredClient, UsageMeasurement, caller_of
from penstock.node.services.admin.cluster_service import list_clients
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.quotas import QuotaEntity
from penstock.v1 import cluster_service_pb2 as pb

T = 1_000.0


def caller(client_id: str, connection: str = "1", host: str = "10.0.0.1", protocol: str = KAFKA) -> MeteredCaller:
    return caller_of("alice", client_id, protocol, host, connection)


def quotas(**limits: float) -> QuotaManager:
    table = {QuotaEntity("alice"): limits} if limits else {}
    return QuotaManager(lambda: table, now_s=lambda: T)


def test_connections_of_a_client_are_added_up_and_the_busiest_client_is_first() -> None:
    measure = UsageMeasurement()
    measure.use_of(caller("small")).charge(PRODUCED, 10)
    for connection, host in (("1", "10.0.0.1"), ("2", "10.0.0.1"), ("3", "10.0.0.2")):
        use = measure.use_of(caller("large", connection, host))
        use.charge(CONSUMED, 100)
        use.charge(REQUESTS, 50)
        use.requests += 1
    found, others = measure.clients((caller("idle"), caller("large", "4")), 10)
    assert [total.client for total in found] == [
        MeteredClient("alice", name, KAFKA) for name in ("large", "small", "idle")
    ]
    large = found[0]
    assert (large.use.consumed, large.use.requests, large.use.busy_s) == (300, 3, 1.5)
    assert (large.hosts, len(large.connections)) == ({"10.0.0.1", "10.0.0.2"}, 4)
    assert others is None


def test_those_with_the_same_name_and_another_protocol_are_other_clients() -> None:
    measure = UsageMeasurement()
    found, _ = measure.clients((caller("app"), caller("app", protocol=GRPC)), 10)
    assert {total.client.protocol for total in found} == {GRPC, KAFKA}


def test_the_quietest_are_summed_up() -> None:
    measure = UsageMeasurement()
    for number in range(5):
        measure.use_of(caller(f"c{number}")).charge(PRODUCED, 10**number)
    found, others = measure.clients((), 2)
    assert [total.client.client_id for total in found] == ["c4", "c3"]
    assert others is not None
    assert others.produced == 111


def test_the_number_of_those_who_are_counted_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usage, "MAX_COUNTED", 3)
    measure = UsageMeasurement()
    for number in range(1_000):
        measure.use_of(caller(f"c{number}")).charge(PRODUCED, 1)
    assert len(measure._uses) == 4
    found, others = measure.clients((), 1_000)
    assert len(found) == 3
    assert others is not None
    assert others.produced == 997


def test_long_names_are_cut() -> None:
    assert len(caller("x" * 32_000).client.client_id) == usage.MAX_NAME


def test_nothing_is_counted_while_nobody_asks() -> None:
    limits = quotas()
    meter = limits.meter("alice", "app", caller("app"))
    assert not meter.is_noted
    with limits.measuring() as first:
        assert meter.is_noted
        meter.charge(PRODUCED, 1)
        with limits.measuring() as second:
            meter.charge(PRODUCED, 10)
            meter.count_request()
        meter.charge(PRODUCED, 100)
    assert not meter.is_noted
    meter.charge(PRODUCED, 1_000)
    assert first.use_of(caller("app")).produced == 111
    assert (second.use_of(caller("app")).produced, second.use_of(caller("app")).requests) == (10, 1)


def test_only_so_many_may_ask_at_the_same_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(meters, "MAX_MEASURES", 1)
    limits = quotas()
    with limits.measuring(), pytest.raises(PenstockError, match="OVERLOADED"), limits.measuring():
        pass
    with limits.measuring():
        pass
    assert limits.measures == ()


async def test_a_limit_that_slows_a_client_down_is_named() -> None:
    limits = quotas(producer_byte_rate=100, consumer_byte_rate=100)
    meter = limits.meter("alice", "app", caller("app"))
    limits.connected.add(meter)
    meter.charge(PRODUCED, 1_000)
    meter.charge(CONSUMED, 50)
    answer = await list_clients(7, limits, pb.ListClientsRequest(measure_ms=1))
    (found,) = answer.clients
    assert (answer.node_id, found.user, found.client_id, found.protocol) == (
        7,
        "alice",
        "app",
        pb.CLIENT_PROTOCOL_KAFKA,
    )
    assert (found.slowed_by, found.addresses, found.connections) == (["producer_byte_rate"], ["10.0.0.1"], 1)
    assert found.produced_bytes == 0, "that was before"
    assert not answer.HasField("others")


async def test_the_call_that_asks_is_not_listed() -> None:
    """With limits, the time of the asking call itself is charged."""
    limits = quotas(request_percentage=1)
    meter = limits.meter("alice", "operator", caller("operator"))
    with limits.measuring() as measure:
        meter.charge_time(0.001)
    assert measure.clients((), 10) == ([], None)
