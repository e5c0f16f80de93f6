"""`penstock mirror status` between two real clusters with access control says whether a switch would work."""

import contextlib
import json
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from penstock.client import Acl
from penstock.client.admin.access import CLUSTER_NAME
from penstock.client.cli import run
from penstock.testing import LocalBroker
from tests.cluster.mirrors.test_mirror_commands import Sites
from tests.waiting import wait_until

pytestmark = pytest.mark.long
QUICK = """
import sys
from penstock.__main__ import main
from penstock.client.mirror import switch_check
switch_check.PAUSE_MS = switch_check.LONGEST_PAUSE_MS = 200
sys.exit(main())
"""


@pytest.fixture
def sites(capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("PENSTOCK_HOME", str(tmp_path))
    pair = [LocalBroker(start_timeout=120, secure=True) for _ in range(2)]
    with contextlib.ExitStack() as stack:
        for one in pair:
            stack.callback(one.close)
        with ThreadPoolExecutor() as pool:
            started = pool.submit(pair[0].start)
            pair[1].start()
            started.result()
            yield Sites(pair, capsys)


def token_file(admin, user, folder):
    (path := folder / f"{user}.token").write_text(admin.create_token(user).token)
    return path


def test_status_follows_the_rights_and_logins_and_outlasts_the_source(sites, capsys, monkeypatch, tmp_path):
    def switch(options=""):
        with monkeypatch.context() as patch:
            for name, value in sites.target.environment.items():
                patch.setenv(name, value)
            run(f"mirror status --bootstrap {sites.target.bootstrap} --format json {options}".split())
        return json.loads(capsys.readouterr().out or "{}").get("switch", {})

    def says(words):
        wait_until(lambda: any(words in note for note in switch().get("notes", ())))

    topics = sorted(sites.filled_topic(1) for _ in range(5))
    read = Acl("User:billing", "read", "topic", topics[0])
    describe = Acl("User:reader", "describe", "cluster", CLUSTER_NAME)
    for name, value in sites.source.environment.items():
        monkeypatch.setenv(name.replace("PENSTOCK_", "PENSTOCK_MIRROR_FROM_"), value)
    with sites.admin(sites.source) as there, sites.admin(sites.target) as here:
        rights = (("read", "topic"), ("describe", "group"), ("read", "subject"))
        there.add_acls([read, *(Acl("User:reader", *right, "*") for right in rights)])
        monkeypatch.setenv("PENSTOCK_MIRROR_FROM_TOKEN_FILE", str(token_file(there, "reader", tmp_path)))
        here.add_acls([Acl("User:guest", "describe", "topic", "*")])
        guest = token_file(here, "guest", tmp_path)
        with sites.mirror(f"--from {sites.source.bootstrap}", ("-c", QUICK, "mirror", "run")) as mirror:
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
            sites.source.close()
            wait_until(lambda: switch()["age_ms"] > 2_000)
            mirror.send_signal(signal.SIGKILL)
        assert switch()["users"] == ["billing"]
