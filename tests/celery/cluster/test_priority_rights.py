"""Priorities need only the rights to a prefix, and a sender with fewer still sends all its tasks."""

from pathlib import Path

import pytest

from penstock.client import Acl, blocking
from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.sites import LATE, open_site
from tests.celery.cluster.test_secured import admin, files_of, secured, token_for

__all__ = ["admin", "secured"]
pytestmark = pytest.mark.nightly


@pytest.mark.parametrize(
    "denied",
    [None, ("alter_configs", "group", ""), ("create", "topic", "tasks-"), ("write", "topic", "tasks-")],
    ids=["all", "alter", "create", "write"],
)
def test_without_a_right_tasks_go_without_their_priority(
    secured: DevCluster,
    admin: blocking.Admin,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    denied: tuple[str, str, str] | None,
) -> None:
    prefix = "all" if denied is None else denied[0]
    settings = {
        "broker_url": f"penstock://:{token_for(admin, prefix)}@{secured.bootstrap}/{prefix}",
        "broker_use_ssl": dict(zip(("ca_certs", "certfile", "keyfile"), files_of(secured), strict=True)),
    }
    with open_site(secured, tmp_path, **LATE, **settings, task_queue_max_priority=9) as site:
        site.send("work", "0")
        if denied is not None:
            operation, kind, rest = denied
            admin.add_acls([Acl(f"User:{prefix}", operation, kind, f"{prefix}.{rest}", prefixed=True, denies=True)])
        for priority in (3, 7):
            site.send("work", str(priority), priority=priority)
        site.start("a", options="--pool solo")
        site.await_all("end", "0", "3", "7")
        assert sorted(site.count("start").values()) == [1, 1, 1]
        assert admin.list_offsets(f"{prefix}.tasks.celery")[0].offset == (3 if denied else 1)
    assert sum("without their priority" in line for line in caplog.messages) == bool(denied)
