"""Two clusters whose clients come through Toxiproxy, the name that programs know, and an operator's commands."""

import json
import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from enum import StrEnum
from typing import Any, NamedTuple

from penstock.chaos.toxics import BOTH, Toxic
from penstock.chaos.toxiproxy import Proxy, ToxiproxyServer
from penstock.client import TopicPartition, blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import HOST, make_plan
from penstock.client.local.ports import free_ports
from penstock.client.records import Isolation
from tests.suites.applications.harness import POLL_S, WAIT_TIMEOUT_S, Harness, Program, StalledError
from tests.suites.second_site.events import ORDERS, PARCELS, PARTITIONS, Partition
from tests.suites.second_site.judge import Logs

TOPICS = (ORDERS, PARCELS)
PATIENCE_MS = int(1000 * WAIT_TIMEOUT_S)
_LIMITS = dict.fromkeys(("offsets_topic_partitions", "transactions_topic_partitions", "queues_topic_partitions"), 2)
_SILENCE = tuple(Toxic("timeout", stream, {"timeout": 0}) for stream in BOTH)


class Loss(StrEnum):
    """How a site is lost."""

    KILL = "kill"
    """kill -9 of all nodes."""
    CUT = "cut"
    """Its connections end, and new ones are refused."""
    SILENCE = "silence"
    """Its links drop everything."""


class Site:
    """A cluster. It advertises its links, so that no client reaches it when they are cut."""

    def __init__(
        self, harness: Harness, proxies: ToxiproxyServer, title: str, nodes: int, server: Sequence[str]
    ) -> None:
        self._harness = harness
        ports = free_ports(4 * nodes)
        plan, links = make_plan(ports[: 2 * nodes], limits=_LIMITS), [f"{HOST}:{one}" for one in ports[3 * nodes :]]
        planned = tuple(
            replace(node, kafka_port=port, kafka_advertise=link, client_advertise=link)
            for node, port, link in zip(plan.nodes, ports[2 * nodes :], links, strict=False)
        )
        self._links = [proxies.create(f"{title}-{one.node_id}", one.bootstrap, one.kafka_advertise) for one in planned]
        self.address = links[0]
        self.cluster = DevCluster.create(harness.folder / title, replace(plan, nodes=planned), server)
        harness.callback(self._kill)
        self.cluster.start()

    def admin(self) -> blocking.Admin:
        """Return a client, which is yet to be opened."""
        return blocking.Admin(self.address, timeout_ms=PATIENCE_MS)

    def lose(self, how: Loss) -> None:
        """Nobody reaches it afterwards."""
        if how is Loss.KILL:
            self._kill()
        self._settle(_SILENCE if how is Loss.SILENCE else (), enabled=how is Loss.SILENCE)

    def bring_back(self) -> None:
        """Undo `lose`."""
        self.cluster.start()
        self.cluster.wait_serving()
        self._settle((), enabled=True)

    def ends(self) -> dict[Partition, int]:
        """Return the high watermarks."""
        with self.admin() as admin:
            ends = [one for topic in TOPICS for one in admin.list_offsets(topic, isolation="read_uncommitted")]
            return {(one.topic, one.partition): one.offset for one in ends}

    def logs(self, isolation: Isolation) -> Logs:
        """Read all partitions up to their present ends."""
        ends = {TopicPartition(*partition): end for partition, end in self.ends().items()}
        logs: dict[Partition, dict[int, str]] = {(one, index): {} for one in TOPICS for index in range(PARTITIONS)}
        with blocking.Consumer(self.address, isolation=isolation, request_timeout_ms=PATIENCE_MS) as consumer:
            consumer.assign(dict.fromkeys(ends, 0))

            def unread() -> list[str]:
                for one in consumer.poll(100_000, POLL_S):
                    logs[one.topic, one.partition][one.offset] = (one.value or b"").decode()
                return [f"{at} is not read up to {end}" for at, end in ends.items() if consumer.position(at) < end]

            self._harness.wait("logs-are-read", unread)
        return logs

    def _settle(self, toxics: Sequence[Toxic], *, enabled: bool) -> None:
        for link in self._links:
            link.want(toxics, enabled=enabled)
            link.settle()

    def _kill(self) -> None:
        for node_id in self.cluster.node_ids:
            self.cluster.signal(node_id, signal.SIGSTOP)  # so that none reacts to another's end
        for node_id in self.cluster.node_ids:
            self.cluster.kill(node_id)


class Name:
    """The only address that programs are given."""

    def __init__(self, proxies: ToxiproxyServer) -> None:
        self.address = f"{HOST}:{free_ports(1)[0]}"
        self._proxies = proxies
        self._proxy: Proxy | None = None

    def point_at(self, site: Site) -> None:
        """Lead new connections to a site."""
        if self._proxy is not None:
            self._proxy.destroy()
        self._proxy = self._proxies.create("name", site.address, self.address)


class Answer(NamedTuple):
    """Of a command."""

    began_ns: int
    document: Any


class Operator:
    """Runs `penstock` at the site that stands by. commands.log has all that it has said."""

    def __init__(self, harness: Harness, program: Sequence[str], variables: Mapping[str, str]) -> None:
        self._harness = harness
        self._program = program
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")}
        self._environment = {**inherited, **variables}

    def start(self, arguments: Sequence[str]) -> Program:
        """Start the mirror."""
        return self._harness.start("mirror", [*self._program, *arguments], env=self._environment, cwd=None)

    def run(self, arguments: Sequence[str], *codes: int, timeout_s: float = WAIT_TIMEOUT_S) -> Answer:
        """Run a command. Raises StalledError unless it ends with one of these codes."""
        began_ns, words = time.monotonic_ns(), [*arguments, "--format=json", f"--timeout={timeout_s:g}"]
        done = subprocess.run(
            [*self._program, *words], env=self._environment, stdin=subprocess.DEVNULL, capture_output=True, text=True,
            timeout=2 * WAIT_TIMEOUT_S, check=False,
        )  # fmt: skip
        said = f"$ penstock {' '.join(words)}\n{done.stdout}{done.stderr}exit code {done.returncode}\n"
        with (self._harness.folder / "commands.log").open("a") as log:
            log.write(f"{began_ns} to {time.monotonic_ns()}\n{said}\n")
        if done.returncode not in codes:
            raise StalledError(f"{'-'.join(arguments)}.ends-with-{codes[0]}", [said])
        return Answer(began_ns, json.loads(done.stdout))
