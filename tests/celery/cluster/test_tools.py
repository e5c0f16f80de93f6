"""Celery's commands and Flower, given only URLs that have a token, and the dashboard's panels for Celery."""

import json
import os
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from penstock.client import blocking, tls
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.celery.cluster.sites import LATE, Site, open_site
from tests.celery.cluster.test_secured import files_of, token_for
from tests.cluster.operations.test_metrics import exported
from tests.deploy.test_alerts import promtool
from tests.deploy.test_monitoring import DASHBOARD
from tests.nodes import formatted, running
from tests.refusing import REFUSING
from tests.waiting import PATIENCE_S, wait_until

pytestmark = pytest.mark.long

ONE_AT_A_TIME = "--pool threads --concurrency 1 --prefetch-multiplier 1"


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with running(formatted(tmp_path_factory.mktemp("secured"), make_plan(free_ports(2), secure=True))) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def token(secured: DevCluster) -> str:
    with blocking.Admin(secured.bootstrap, credentials=tls(*files_of(secured))) as admin:
        return token_for(admin, "shop")


@pytest.fixture
def site(secured: DevCluster, token: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    """The node of the first URL is down."""
    for name, value in secured.client_environment.items():
        if name.startswith("PENSTOCK_TLS_"):
            monkeypatch.setenv(name, value)
    url = ";".join(f"penstock://:{token}@{address}/shop" for address in (REFUSING, secured.bootstrap))
    with open_site(secured, tmp_path, **LATE, broker_url=url, broker_write_url=url, broker_transport=None) as opened:
        yield opened


def celery(site: Site, *words: str, **variables: str) -> str:
    """Run a command that knows nothing of the program."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("CELERY_")}
    command = [sys.executable, "-m", "celery", *words]
    return subprocess.check_output(
        command, cwd=site.folder, env=inherited | variables, stderr=subprocess.STDOUT, text=True
    )


def page(port: int, path: str) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with suppress(OSError), opener.open(f"http://127.0.0.1:{port}/{path}", timeout=PATIENCE_S) as answer:
        return answer.read().decode()
    return ""


def fill(site: Site, queue: str) -> None:
    """Give the one slot of worker `a` a task, and have 3 tasks wait, beside 2 that are not due."""
    site.start("a", options=f"{ONE_AT_A_TIME} --queues {queue}")
    for name in ("later", "much later"):
        site.send("work", name, countdown=3_600, queue=queue)
    site.send("work", "running", "gate", queue=queue)
    site.await_all("start", "running")
    for name in "abc":
        site.send("work", name, queue=queue)


def test_commands_need_only_the_url_and_show_no_token(site: Site, token: str) -> None:
    url, target = site.settings["broker_url"], ("--destination", "a@test", "--timeout", str(PATIENCE_S))
    site.start("a", options="--pool threads --loglevel debug")
    assert "pong" in celery(site, "--broker", url, "inspect", "ping", *target)
    stats = celery(site, "inspect", "stats", *target, CELERY_BROKER_URL=url)
    settings = repr(site.app.control.inspect(["a@test"], timeout=PATIENCE_S).conf())
    for shown in (stats, settings, site.log("a")):
        assert "penstock://:**" in shown
        assert token not in shown


@pytest.mark.parametrize(
    "transport", [None, pytest.param("penstock.client.celery:Transport", marks=pytest.mark.nightly)]
)
def test_flower_shows_the_tasks_that_are_due_and_no_token(site: Site, token: str, transport: str | None) -> None:
    (port,), queue = free_ports(1), "named" if transport else "mail"
    site.settings["broker_transport"] = transport
    fill(site, queue)
    site.run("flower", "flower", "--address=127.0.0.1", f"--port={port}", FLOWER_UNAUTHENTICATED_API="true")
    wait_until(lambda: page(port, "api/workers?refresh=true"), lambda text: '"conf"' in text and "active_q" in text)
    expected = {"active_queues": [{"name": queue, "messages": 3, "messages_ready": 3}]}
    wait_until(lambda: page(port, "api/queues/length"), lambda text: json.loads(text or "{}") == expected)
    assert ">3</td>" in page(port, "broker")
    for path in ("broker", "workers", "worker/a@test", "api/workers"):
        shown = page(port, path)
        assert "a@test" in shown or queue in shown
        assert token not in shown
    assert token not in site.log("flower")


def queue_series(cluster: DevCluster) -> dict[str, float]:
    return {
        f'{name}{{job="penstock",queue="{sample.labels["queue"]}"}}': sample.value
        for name, family in exported(cluster).items()
        for sample in family.samples
        if name.startswith("penstock_queue_") and sample.labels.keys() == {"queue"}
    }


def test_the_dashboard_shows_the_tasks_of_each_queue(tmp_path: Path) -> None:
    ports, expected = free_ports(3), {"Waiting tasks": 3, "Running or prefetched tasks": 1, "Delayed tasks": 2}
    plan = make_plan(ports[:2]).with_metrics(ports[2:])
    with running(formatted(tmp_path / "node", plan)) as cluster, open_site(cluster, tmp_path, **LATE) as site:
        fill(site, "mail.out")
        labels = f'{{job="penstock",queue="{site.prefix}.mail.out"}}'
        counts = {f"penstock_queue_{name}_jobs{labels}": n for name, n in (("waiting", 5), ("delayed", 2))}
        series = wait_until(lambda: queue_series(cluster), lambda found: counts.items() <= found.items())
    queries = [
        {
            "expr": panel["targets"][0]["expr"].replace("$job", "penstock").replace("$celery_prefix", site.prefix),
            "exp_samples": [
                {"labels": f'{{queue="{site.prefix}.mail.out",queue_name="mail.out"}}', "value": expected.pop(title)}
            ],
        }
        for panel in json.loads(DASHBOARD.read_text())["panels"]
        if (title := panel["title"]) in expected
    ]
    assert not expected
    given = [{"series": name, "values": str(value)} for name, value in series.items()]
    promtool(tmp_path, {"input_series": given, "promql_expr_test": queries})
