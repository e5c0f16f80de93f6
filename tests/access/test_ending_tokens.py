"""What health and the metrics say of tokens that end, and of `require_login`, on real nodes."""

import json
import re
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from http.client import HTTPSConnection
from pathlib import Path

import pytest

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.v1 import access_service_pb2 as pb
from tests.access.test_logins_required import caller, tls, typed, warnings
from tests.kafka.access.raw_client import RawClient
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.nightly

LIFE_S = 150
"""The last fifth of it must be long enough for a busy machine."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[DevCluster]:
    ports = free_ports(10)
    plan = make_plan(ports[:6], secure=True, security={"require_login": True}).with_metrics(ports[6:9])
    plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=ports[9]), *plan.nodes[1:]))
    with running(formatted(tmp_path, plan)) as made:
        yield made


def scraped(cluster: DevCluster, node_id: int, token: str = "") -> str:
    """Return a node's metrics, asked for with this token, or else as the administrator."""
    port, headers = cluster.plan.nodes[node_id - 1].metrics_port, {"Authorization": f"Bearer {token}"} if token else {}
    with closing(
        HTTPSConnection(cluster.plan.nodes[0].host, port, context=tls(cluster, "admin"), timeout=60)
    ) as connection:
        connection.request("GET", "/metrics", headers=headers)
        response = connection.getresponse()
        return response.read().decode() if response.status == 200 else ""


def exported(cluster: DevCluster, pattern: str) -> list[str]:
    return re.findall(pattern, "".join(scraped(cluster, node_id) for node_id in cluster.node_ids))


def create_token(cluster: DevCluster, user: str, life_s: int) -> pb.CreateTokenResponse:
    with caller(cluster, "admin") as admin:
        return admin.persistently(
            admin.access.CreateToken, pb.CreateTokenRequest(user=user, lifetime={"seconds": life_s})
        )


def test_a_token_that_was_used_once_for_metrics_is_announced_after_a_restart_unless_it_was_replaced(
    cluster: DevCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert typed(cluster, "acl add rare replaced --describe cluster") == 0
    _, replaced, rare = (create_token(cluster, user, LIFE_S) for user in ("unused", "replaced", "rare"))
    successor = create_token(cluster, "replaced", 86_400)
    for node_id, made in ((2, rare), (2, replaced), (3, successor)):
        wait_until(lambda node_id=node_id, made=made: scraped(cluster, node_id, made.token))
    cluster.stop()
    cluster.start()
    cluster.wait_serving()
    ends = {made.created.token_id: made.created.expires_ms / 1000 for made in (rare, successor)}
    gauge = r'penstock_token_end_time_seconds{.*token_id="(\w+)".*} (\S+)'
    wait_until(lambda: {token_id: float(end_s) for token_id, end_s in exported(cluster, gauge)} == ends)

    wait_until(lambda: time.time() > ends[rare.created.token_id] - LIFE_S / 5, timeout_s=LIFE_S, every_s=0.5)
    wait_until(lambda: exported(cluster, r'penstock_health_problems{reason="TOKEN_EXPIRING"} (\S+)') == ["1.0"])
    capsys.readouterr()
    typed(cluster, "cluster health --format json")
    (warning,) = [one for one in json.loads(capsys.readouterr().out)["warnings"] if one["reason"] == "TOKEN_EXPIRING"]
    assert warning["metadata"] == {"user": "rare", "token_id": rare.created.token_id}
    assert warning.keys() == {"reason", "message", "metadata", "age_ms", "is_older", "effect", "remedy"}
    for command in re.findall("`penstock (.+?)`", warning["remedy"]):
        assert typed(cluster, command + " --yes" * ("revoke" in command)) == 0
    assert warnings(cluster, "TOKEN_EXPIRING") == []


def test_a_token_stays_in_use_while_a_kafka_connection_that_logged_in_with_it_does(cluster: DevCluster) -> None:
    assert typed(cluster, "acl add shop --describe cluster") == 0
    old, new = (create_token(cluster, "shop", life_s) for life_s in (LIFE_S, 86_400))
    series = f'token_id="{old.created.token_id}"'
    wait_until(lambda: scraped(cluster, 1, old.token))
    with RawClient(cluster.plan.nodes[0].kafka_port, "shop", old.token, tls(cluster, "admin")) as client:
        wait_until(lambda: exported(cluster, series), every_s=0.5)
        wait_until(lambda: scraped(cluster, 2, new.token) and not exported(cluster, series), every_s=0.5)
        wait_until(lambda: client.call("Metadata", topics=None) and exported(cluster, series), every_s=0.5)


def test_a_node_without_require_login_is_named_until_it_has_it(cluster: DevCluster) -> None:
    reason, file = "LOGIN_NOT_REQUIRED_EVERYWHERE", cluster.node_dir(3) / "node.toml"
    strict, series = file.read_text(), f'penstock_health_problems{{reason="{reason}"}}'
    lenient = strict.replace("require_login = true", "require_login = false")
    for text, said in ((lenient, ["brokers [3] do not require a login, although brokers [1, 2] do"]), (strict, [])):
        cluster.stop([3])
        file.write_text(text)
        cluster.start([3])
        cluster.wait_serving()
        wait_until(lambda said=said: len(exported(cluster, series)) == len(said), every_s=0.5)
        wait_until(lambda said=said: warnings(cluster, reason) == said)
