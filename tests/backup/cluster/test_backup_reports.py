"""A backup's report on real nodes: in `penstock cluster health`, and in the metrics."""

import json
from urllib.request import urlopen

import grpc
import pytest
from prometheus_client.parser import text_string_to_metric_families

from penstock.client import blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.v1.backup_service_pb2 import UpdateTierLocationRequest
from penstock.v1.backup_service_pb2_grpc import BackupServiceStub
from tests.cluster.conftest import CALM
from tests.commands import run_command
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.long

NOW_MS = 1_800_000_000_000


def report(cluster, **fields):
    """Commit the first catalog, and report on it at each node, so that all show it."""
    state = {"catalog": "c", "sequence": 1, "created_ms": NOW_MS, "report": {"reported_ms": NOW_MS, **fields}}
    for node in cluster.plan.nodes:
        with grpc.insecure_channel(node.client) as channel:
            for former in (0, 1):
                request = UpdateTierLocationRequest(former_sequence=former, state=state)
                BackupServiceStub(channel).UpdateTierLocation(request, timeout=60)


def health(capsys, cluster, *options):
    done = run_command(capsys, "cluster", "health", "--bootstrap-server", cluster.bootstrap, *options, code=None)
    assert done.code in {0, 10}, done.err
    return done.out


def tier_samples(cluster):
    """Return the times and the counts of problems that all nodes export about tiers."""
    found = []
    for node in cluster.plan.nodes:
        with urlopen(f"http://127.0.0.1:{node.metrics_port}/metrics") as answer:
            samples = [
                one for family in text_string_to_metric_families(answer.read().decode()) for one in family.samples
            ]
        found += [(one.name, one.value) for one in samples if "_tier_" in one.name and "_time_" in one.name]
        counts = [(one.labels["reason"], one.value) for one in samples if one.name == "penstock_health_problems"]
        found += [one for one in counts if one[0].startswith("TIER_")]
    return sorted(found)


def test_each_fact_of_a_report_is_said_once_for_the_cluster(tmp_path, capsys):
    ports, limits = free_ports(9), CALM | {"tier_unsaved_ms": 1_000}
    plan = make_plan(ports[:6], limits=limits, tier_location=str(tmp_path / "location")).with_metrics(ports[6:])
    with running(formatted(tmp_path / "nodes", plan)) as cluster, blocking.Admin(cluster.bootstrap) as admin:
        admin.create_topic("t", 3, 3, {"remote_storage": True})
        assert "tiers_verified_ms" not in json.loads(health(capsys, cluster, "--format", "json"))
        assert tier_samples(cluster) == []

        report(cluster, verify_began_ms=NOW_MS)
        assert "the first pass through all objects is under way since 2027-01-15T08:00:00.000Z" in health(
            capsys, cluster
        )

        times = {"pruned_ms": NOW_MS - 1_000, "verified_ms": NOW_MS - 2_000}
        report(cluster, failure="no\x1b[2J", prune_failure="denied", damaged=["object"], **times)
        expected = [
            ("TIER_NOT_PRUNED", 1),
            ("TIER_NOT_SAVED", 1),
            ("TIER_UNREADABLE", 1),
            ("penstock_tier_backup_time_seconds", NOW_MS / 1000),
            ("penstock_tier_pruned_time_seconds", NOW_MS / 1000 - 1),
            ("penstock_tier_verified_time_seconds", NOW_MS / 1000 - 2),
        ]
        wait_until(lambda: tier_samples(cluster) == expected)

        def is_told():
            document = json.loads(health(capsys, cluster, "--format", "json"))
            found = [
                [one["reason"] for one in document[part] if "TIER_" in one["reason"]]
                for part in ("problems", "warnings")
            ]
            assert (document["healthy"], document["tiers_verified_ms"]) == (False, NOW_MS - 2_000)
            return found == [["TIER_NOT_SAVED", "TIER_UNREADABLE"], ["TIER_NOT_PRUNED"]]

        wait_until(is_told)
        text = health(capsys, cluster)
        assert "tiers: all objects have been read since 2027-01-15T07:59:58.000Z" in text
        assert r"no\x1b[2J" in text

        report(cluster, **times)
        assert "TIER_" not in health(capsys, cluster)
