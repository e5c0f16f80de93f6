"""`penstock mirror status` between two real clusters with access control says whether a switch would work."""

import contextlib
import json
import signal
from types import SimpleNamespace

import pytest

from penstock.client import Acl
from penstock.client.admin.access import CLUSTER_NAME
from penstock.client.local import security
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.commands import run_command
from tests.mirror.cluster.test_mirror_commands import Sites
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.long
QUICK = """
import sys
from penstock.__main__ import main
from penstock.mirror import switch_check
switch_check.PAUSE_MS = switch_check.LONGEST_PAUSE_MS = 200
sys.exit(main())
"""


@pytest.fixture
def sites(capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("PENSTOCK_HOME", str(tmp_path))
    limits = {"offsets_topic_partitions": 1, "transactions_topic_partitions": 1, **CALM}
    with contextlib.ExitStack() as stack:

        def start(name):
            cluster = formatted(tmp_path / name, make_plan(free_ports(2), secure=True, limits=limits))
            stack.enter_context(running(cluster))
            environment, credentials = security.client_environment(cluster.home), security.credentials(cluster.home)
            return SimpleNamespace(
                cluster=cluster, bootstrap=cluster.bootstrap, environment=environment, credentials=credentials
            )

        yield Sites([start("first"), start("second")], capsys)


def token_file(admin, user, folder):
    (path := folder / f"{user}.token").write_text(admin.create_token(user).token)
    return path


def test_status_follows_the_rights_and_logins_and_outlasts_the_source(sites, capsys, monkeypatch, tmp_path):
    def switch(options=""):
        words = f"mirror status -b {sites.target.bootstrap} --format json {options}".split()
        out = run_command(capsys, *words, code=None, variables=sites.target.environment).out
        return json.loads(out or "{}").get("switch", {})

    def says(words):
        def look():
            assert mirror.poll() is None, mirror.stderr.read()
            return switch()

        wait_until(look, lambda found: any(words in note for note in found.get("notes", ())), every_s=0.2)

    topics = [f"orders-{number}" for number in range(5)]
    read = Acl("User:billing", "read", "topic", topics[0])
    describe = Acl("User:reader", "describe", "cluster", CLUSTER_NAME)
    for name, value in sites.source.environment.items():
        monkeypatch.setenv(name.replace("PENSTOCK_", "PENSTOCK_MIRROR_FROM_"), value)
    with sites.admin(sites.source) as there, sites.admin(sites.target) as here:
        for topic in topics:
            there.create_topic(topic, partitions=2)
        rights = (("read", "topic"), ("describe", "group"), ("read", "subject"))
        there.add_acls([read, *(Acl("User:reader", *right, "*") for right in rights)])
        monkeypatch.setenv("PENSTOCK_MIRROR_FROM_TOKEN_FILE", str(token_file(there, "reader", tmp_path)))
        here.add_acls([Acl("User:guest", "describe", "topic", "*")])
        guest = token_file(here, "guest", tmp_path)
        with sites.mirror(f"--from {sites.source.bootstrap} --no-schemas", ("-c", QUICK, "mirror", "run")) as mirror:
            says("need DESCRIBE on the cluster")
            assert switch()["verdict"] == "unknown"
            there.add_acls([describe])
            says(f"user billing lacks READ on topic {topics[0]} here")
            here.add_acls([read])
            wait_until(lambda: switch()["verdict"] == "works")
            there.create_token("billing"), here.create_token("billing")
            says("user billing has other tokens here than at the source")
            assert "a switch would fail for 1 of the source's users" in sites.text("status --wait")
            assert [switch(topic)["users"] for topic in topics] == [["billing"]] * len(topics)
            hidden = sites.text(f"status --partitions --format json --token-file {guest}")
            assert (json.loads(hidden)["switch"]["verdict"], "billing" in hidden) == ("fails", False)
            sites.source.cluster.kill(1)
            wait_until(lambda: switch()["age_ms"] > 2_000)
            mirror.send_signal(signal.SIGKILL)
        assert switch()["users"] == ["billing"]
