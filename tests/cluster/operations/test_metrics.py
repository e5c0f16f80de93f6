"""The metrics that a node exports are those that docs/metrics.md describes, and they count what clients do."""

import re
from collections.abc import Iterator
from urllib.request import urlopen

import pytest
from prometheus_client import Metric
from prometheus_client.parser import text_string_to_metric_families

from penstock.client import PenstockError, blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.docs.repository import ROOT
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    ports = free_ports(3)
    plan = make_plan(ports[:2]).with_metrics(ports[2:])
    with running(formatted(tmp_path_factory.mktemp("metrics"), plan)) as cluster:
        yield cluster


DOCUMENT = (ROOT / "docs" / "metrics.md").read_text()
Values = dict[tuple[str, ...], float]


def exported(cluster: DevCluster) -> dict[str, Metric]:
    """Return the node's metrics by the names that Prometheus shows."""
    with urlopen(f"http://127.0.0.1:{cluster.plan.nodes[0].metrics_port}/metrics") as answer:
        families = text_string_to_metric_families(answer.read().decode())
        return {family.name + "_total" * (family.type == "counter"): family for family in families}


def values(metrics: dict[str, Metric], name: str) -> Values:
    """Return a metric's values by the values of its labels."""
    return {tuple(sample.labels.values()): sample.value for sample in metrics[name].samples}


def documented() -> dict[str, tuple[str, frozenset[str]]]:
    """Return the type and the labels of each documented metric."""
    table = DOCUMENT.partition("<!-- metrics")[2].partition("<!-- end of metrics -->")[0]
    rows = re.findall(r"^\| (`.+?`) \| (\w+) \| (.*?)\|", table, re.MULTILINE)
    found = {}
    for names, kind, labels in rows:
        found |= dict.fromkeys(re.findall(r"`(\w+)`", names), (kind, frozenset(re.findall(r"`(\w+)`", labels))))
    return found


@pytest.fixture(scope="module")
def used(cluster: DevCluster) -> dict[str, Metric]:
    """The metrics after clients have written, read, and made a mistake."""
    boot = cluster.bootstrap
    with blocking.Admin(boot) as admin:
        admin.create_topic("orders", partitions=2)
        admin.set_prefix_quota("ord", {"partitions": 2})
        with pytest.raises(PenstockError):
            admin.create_topic("orders")
    with blocking.Producer(boot) as producer:
        for number in range(10):
            producer.send("orders", f"order {number}".encode(), partition=0)
    with blocking.Consumer(boot, topics="orders", group="bills", start="earliest") as consumer:
        for number, _ in enumerate(consumer, start=1):
            if number == 4:
                break
        consumer.commit()
    while not (found := exported(cluster))["penstock_group_lag_records"].samples:
        pass
    return found


def test_every_metric_is_documented_and_every_documented_one_is_there(used: dict[str, Metric]) -> None:
    told = documented()
    assert {name: family.type for name, family in used.items()} == {name: kind for name, (kind, _) in told.items()}
    for name, family in used.items():
        for sample in family.samples:
            assert sample.labels.keys() - {"le"} == told[name][1], name


def test_they_count_what_clients_do(used: dict[str, Metric]) -> None:
    assert values(used, "penstock_topic_received_records_total")["orders",] == 10
    assert values(used, "penstock_topic_sent_records_total")["orders",] == 10
    assert values(used, "penstock_request_errors_total")["CreateTopic", "grpc", "TOPIC_EXISTS"] == 1
    assert values(used, "penstock_requests_total")["Produce", "grpc"] == 1
    assert values(used, "penstock_group_lag_records") == {("bills", "orders"): 6}
    assert values(used, "penstock_group_lag_seconds")["bills", "orders"] > 0
    assert values(used, "penstock_replicas")["leader",] >= 2
    (count,) = (one.value for one in used["penstock_produce_latency_seconds"].samples if one.name.endswith("_count"))
    assert count >= values(used, "penstock_topic_received_batches_total")["orders",] >= 1
    assert values(used, "penstock_controller") == {(): 1}
    assert values(used, "penstock_connections")["metrics",] >= 1


def test_a_quota_and_a_topics_bytes_are_shown(used: dict[str, Metric], cluster: DevCluster) -> None:
    for name in ("penstock_quota_used", "penstock_quota_limit"):
        assert [(one.labels, one.value) for one in used[name].samples] == [({"prefix": "ord", "key": "partitions"}, 2)]
    with blocking.Admin(cluster.bootstrap) as admin:
        size = sum(log.size_bytes + log.producer_bytes for log in admin.list_logs(topics=["orders"])[0].logs)
        assert wait_until(lambda: admin.stored_bytes([admin.describe_topic("orders")])) == {"orders": size}
        assert "QUOTA_REACHED" in [one.reason for one in admin.health().warnings]
    sizes = {one.labels["topic"]: one.value for one in used["penstock_topic_stored_bytes"].samples}
    assert sizes["orders"] == size > 0


@pytest.mark.parametrize(("path", "answer"), [("live", b"live\n"), ("ready", b"ready\n")])
def test_probes(cluster: DevCluster, path: str, answer: bytes) -> None:
    with urlopen(f"http://127.0.0.1:{cluster.plan.nodes[0].metrics_port}/health/{path}") as response:
        assert response.read() == answer
