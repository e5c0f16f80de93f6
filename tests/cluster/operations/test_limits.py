"""A real node near its limits and at them: health, metrics, the log, refusals, and what is evicted."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from itertools import count

import grpc
import pytest

from penstock.client import PenstockError, blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.client.network import retry
from penstock.protocol.reasons import Reason
from penstock.v1 import access_service_pb2 as pb
from penstock.v1.access_service_pb2_grpc import AccessServiceStub
from tests.cluster.conftest import CALM
from tests.cluster.operations.test_metrics import exported, values
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

LIMITS = CALM | {"transactions_topic_partitions": 1, "transactional_ids": 10, "kafka_connections": 5}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    ports = free_ports(4)
    plan = make_plan(ports[:2]).with_metrics(ports[2:3])
    plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=ports[3]),))
    with running(formatted(tmp_path_factory.mktemp("limits"), replace(plan, limits=LIMITS))) as made:
        yield made


def said(cluster: DevCluster, limit: str) -> list[tuple[str, str, bool]]:
    """Return what health says of a limit: the reason, the message without its advice, and whether it is a problem."""
    with blocking.Admin(cluster.bootstrap) as admin:
        health = admin.health()
    return [
        (one.reason, one.message.partition(":")[0], one in health.problems)
        for one in (*health.problems, *health.warnings)
        if one.metadata.get("limit") == limit
    ]


def commit(cluster: DevCluster, name: str) -> None:
    with (
        blocking.Producer(cluster.bootstrap, transactional_id=name, delivery_timeout_ms=60_000) as producer,
        producer.transaction() as transaction,
    ):
        transaction.send("orders", name.encode())


@pytest.mark.own_cluster
def test_transactional_ids_warn_then_refuse_then_are_evicted(
    cluster: DevCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = (f"job-{number}" for number in count())
    holder = "the coordinator of partition 0 of __transactions"
    with blocking.Admin(cluster.bootstrap) as admin:
        admin.create_topic("orders", 1)
    for more, expected in (
        (7, []),
        (1, [("LIMIT_NEAR", f"{holder} has 8 of at most 10 transactional ids", False)]),
        (2, [("LIMIT_REACHED", f"{holder} has 10 of at most 10 transactional ids", True)]),
    ):
        for _ in range(more):
            commit(cluster, next(names))
        assert said(cluster, "transactional_ids") == expected
    with monkeypatch.context() as patch:  # else it asks until its timeout, which may cut the last attempt short
        is_retriable = retry.is_retriable
        patch.setattr(retry, "is_retriable", lambda error: error.reason != Reason.OVERLOADED and is_retriable(error))
        with pytest.raises(PenstockError, match=r"raise limits\.transactional_ids"):
            commit(cluster, "refused")
    metrics = exported(cluster)
    assert [values(metrics, f"penstock_limit_{what}")["transactional_ids",] for what in ("used", "max")] == [10, 10]
    log = cluster.log_path(1).read_text()
    assert [log.count(f"{reason}: {holder}") for reason in ("LIMIT_NEAR", "LIMIT_REACHED")] == [1, 1]

    cluster.stop()
    cluster.save_plan(replace(cluster.plan, limits=LIMITS | {"transactional_id_keep_ms": 1}))
    cluster.start()
    cluster.wait_serving()
    for _ in range(12):
        commit(cluster, next(names))
    while said(cluster, "transactional_ids"):
        pass
    with blocking.Admin(cluster.bootstrap) as admin:
        left = {one.transactional_id for one in admin.list_transactions().transactions}
    assert left == {f"job-{number}" for number in range(15, 22)}


def test_connections_of_kafkas_clients_warn(cluster: DevCluster) -> None:
    with ExitStack() as stack:
        for _ in range(4):
            stack.enter_context(socket.create_connection(("127.0.0.1", cluster.plan.nodes[0].kafka_port)))
        while not (found := said(cluster, "kafka_connections")):
            pass
    assert found == [("LIMIT_NEAR", "broker 1 has 4 of at most 5 connections of Kafka's clients", False)]


def test_tokens_warn_unless_they_have_expired_and_are_evicted(cluster: DevCluster) -> None:
    with grpc.insecure_channel(cluster.bootstrap) as channel:
        users = AccessServiceStub(channel)
        users.CreateToken(pb.CreateTokenRequest(user="daily"))
        for _ in range(110):
            users.CreateToken(pb.CreateTokenRequest(user="daily", lifetime={"nanos": 1_000_000}))
        (tokens,) = (user.tokens for user in users.ListUsers(pb.ListUsersRequest()).users)
        assert (len(tokens), sum(not one.expires_ms for one in tokens)) == (70, 1)
        assert said(cluster, "user_tokens") == []
        for _ in range(100):
            users.CreateToken(pb.CreateTokenRequest(user="lasting"))
        assert said(cluster, "user_tokens") == [("LIMIT_NEAR", "user 'lasting' has 100 of at most 100 tokens", False)]
        with pytest.raises(grpc.RpcError, match="penstock user token revoke"):
            users.CreateToken(pb.CreateTokenRequest(user="lasting"))
