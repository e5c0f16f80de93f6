"""A Celery program on a node with TLS and access control, whose user has the manual's ACLs for one prefix."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.client import AccessDeniedError, Acl, blocking, tls
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.celery.cluster.sites import LATE, open_site
from tests.commands import run_command
from tests.nodes import formatted, running
from tests.waiting import PATIENCE_S, wait_until

pytestmark = pytest.mark.nightly


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with running(formatted(tmp_path_factory.mktemp("secured"), make_plan(free_ports(2), secure=True))) as cluster:
        yield cluster


def files_of(cluster: DevCluster) -> list[str]:
    return [cluster.client_environment[f"PENSTOCK_TLS_{name}"] for name in ("CA", "CERTIFICATE", "KEY")]


@pytest.fixture(scope="module")
def admin(secured: DevCluster) -> Iterator[blocking.Admin]:
    with blocking.Admin(secured.bootstrap, credentials=tls(*files_of(secured))) as opened:
        yield opened


def token_for(admin: blocking.Admin, prefix: str) -> str:
    token = admin.create_token(prefix).token
    admin.add_acls([Acl(f"User:{prefix}", "all", kind, f"{prefix}.", prefixed=True) for kind in ("topic", "group")])
    return token


@pytest.mark.parametrize("source", ["settings", "environment"])
def test_all_works_with_the_rights_to_one_prefix(
    secured: DevCluster, admin: blocking.Admin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    token, settings = token_for(admin, source), {"broker_url": f"penstock://{secured.bootstrap}/{source}"}
    if source == "settings":
        settings["broker_url"] = f"penstock://:{token}@{secured.bootstrap}/{source}"
        settings["broker_use_ssl"] = dict(zip(("ca_certs", "certfile", "keyfile"), files_of(secured), strict=True))
    else:
        for name, value in (secured.client_environment | {"PENSTOCK_TOKEN": token}).items():
            monkeypatch.setenv(name, value)
    with open_site(secured, tmp_path, **LATE, **settings, result_backend="rpc://") as site:
        site.start("a", options="--pool prefork --task-events --max-tasks-per-child 1", mingles=True)
        assert site.send("flaky", "retried").get(PATIENCE_S) == "retried"
        site.send("fatal", "rejected", "reject")
        wait_until(lambda: admin.list_offsets(f"{source}.dead.celery")[0].offset == 1, what="a dead letter")
        stats = site.app.control.inspect(["a@test"], timeout=PATIENCE_S).stats()
        assert site.stop("a") == 0
        assert stats
        assert token not in site.log("a") + repr(stats)
        assert "ACCESS_DENIED" not in site.log("a")


def test_another_prefix_is_refused(secured: DevCluster, admin: blocking.Admin, tmp_path: Path) -> None:
    url = f"penstock://:{token_for(admin, 'mine')}@{secured.bootstrap}/theirs"
    files = dict(zip(("ssl_ca_certs", "ssl_certfile", "ssl_keyfile"), files_of(secured), strict=True))
    with open_site(secured, tmp_path, broker_url=url, broker_use_ssl=files) as site, pytest.raises(AccessDeniedError):
        site.send("work", "refused")


def test_a_worker_that_may_not_end_the_expiry_of_dead_letters_names_the_command(
    secured: DevCluster, admin: blocking.Admin, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    admin.create_topic(letters := "old.dead.celery", 1, config={"retention_ms": 7 * 86_400_000})
    admin.add_acls([Acl("User:old", "alter_configs", "topic", letters, denies=True)])
    url = f"penstock://:{token_for(admin, 'old')}@{secured.bootstrap}/old"
    files = dict(zip(("ca_certs", "certfile", "keyfile"), files_of(secured), strict=True))
    with open_site(secured, tmp_path, broker_url=url, broker_use_ssl=files, result_backend="rpc://") as site:
        site.start("a")
        site.send("flaky", "retried").get(PATIENCE_S)
        assert site.stop("a") == 0
        (command,) = re.findall(r"To keep them, run `penstock (.*?)`", site.log("a"))
    run_command(capsys, *command.split(), "-b", secured.bootstrap, variables=secured.client_environment)
    config = admin.describe_topic(letters).config
    assert (config.retention_ms, config.finished_retention_ms) == (None, 3_600_000)
