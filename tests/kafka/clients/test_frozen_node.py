"""Kafka's clients go on within 30 s beside a frozen node, with the settings that docs/guarantee.md names.

The node coordinates the client's group and transactions. In one case it also leads a partition; in the other, nothing
makes the client ask for new metadata. Run with `-s` for the pauses.
"""

import contextlib
import re
import signal
import subprocess
import sys
import threading
import time
from functools import partial
from pathlib import Path

import pytest

from penstock.client.blocking import Admin
from tests.kafka.access.raw_client import RawClient
from tests.kafka.clients import programs
from tests.kafka.clients.programs import FETCHES, HERE, until

pytestmark = [pytest.mark.nightly, FETCHES]
GUARANTEE = Path(__file__).parents[3] / "docs/guarantee.md"
CLIENTS = ("librdkafka", "Java", "kafka-python", "aiokafka", "franz-go")
WORK = ("write", "read", "transaction")
GROUP, TRANSACTION = 0, 1
BOUND_S, START_S = 30.0, 300.0
QUICK_JVM = ("-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")


def documented_settings(client):
    (row,) = re.findall(rf"^- {client} \(.*", GUARANTEE.read_text(), re.MULTILINE)
    return re.findall(r"`([\w.]+=\d\w*)`", row)


def command_of(client, folder):
    if client == "franz-go":
        return programs.go_program("steady", folder)
    if client == "Java":
        return [*programs.java(), *QUICK_JVM, str(HERE / "SteadyProgram.java")]
    return [sys.executable, "-I", str(HERE / "steady_program.py"), client]


class Program:
    """A running program, and when it has printed each line."""

    def __init__(self, command, stack):
        self.lines = []
        self._process = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)
        )
        listener = threading.Thread(target=self._listen)
        listener.start()
        stack.callback(listener.join)
        stack.callback(self._process.kill)

    def _listen(self):
        for line in self._process.stdout:
            self.lines.append((time.monotonic(), line.strip()))

    def goes_on_at(self, work, since):
        """Return when a round has ended that began after `since`, or None. The first to end may have begun before."""
        return next(iter([at for at, line in self.lines if line == work and at > since][1:]), None)


def coordinated_by(cluster, node_id, kind, prefix):
    """Return a name for a group or a transactional id whose coordinator is this node, or None if none is known yet."""
    with RawClient(cluster.plan.nodes[0].kafka_port) as client:
        names = [f"{prefix}-{number}" for number in range(50)]
        found = client.call("FindCoordinator", key_type=kind, coordinator_keys=names).coordinators
    return next((one.key for one in found if not one.error_code and one.node_id == node_id), None)


def pauses_beside_frozen_node(cluster, commands, node_id, leaders):
    """Freeze a node under these programs. Return the seconds until each kind of work goes on, and their errors."""
    with contextlib.ExitStack() as stack, Admin(cluster.bootstrap) as admin:
        running = {}
        for name, (command, settings) in commands.items():
            admin.create_topic(name, assignments=[[first, *{1, 2, 3} - {first}] for first in leaders])
            ids = [until(partial(coordinated_by, cluster, node_id, kind, name)) for kind in (GROUP, TRANSACTION)]
            running[name] = Program([*command, cluster.bootstrap, name, *ids, *settings], stack)

        def errors():
            return sorted({(name, line) for name, one in running.items() for _, line in one.lines if line not in WORK})

        def ends(since):
            return {(name, work): one.goes_on_at(work, since) for name, one in running.items() for work in WORK}

        until(
            lambda: ([key for key, at in ends(0).items() if not at], errors()),
            lambda found: not found[0],
            timeout_s=START_S,
        )
        stack.callback(cluster.signal, node_id, signal.SIGCONT)
        cluster.signal(node_id, signal.SIGSTOP)
        frozen_at = time.monotonic()
        with contextlib.suppress(AssertionError, TimeoutError):
            until(lambda: all(ends(frozen_at).values()))
        return {key: at and round(at - frozen_at, 1) for key, at in ends(frozen_at).items()}, errors()


@pytest.mark.parametrize("leaders", [(1, 2, 3), (1, 3, 1)], ids=["it leads", "it only coordinates"])
def test_clients_with_the_documented_settings_go_on(kafka_of_its_own, leaders, tmp_path):
    commands = {client: (command_of(client, tmp_path), documented_settings(client)) for client in CLIENTS}
    pauses, errors = pauses_beside_frozen_node(kafka_of_its_own, commands, 2, leaders)
    print(pauses, errors)
    assert all(pause is not None and pause < BOUND_S for pause in pauses.values()), (pauses, errors)
