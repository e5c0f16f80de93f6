"""Java, librdkafka, franz-go and Penstock's client read from the replicas in one rack, while nodes and links fail.

Three nodes have a rack each, and lead one partition each. Transactions write to all partitions, and every third aborts.
Each client must get every committed record in order, and no other. Without faults, over 95 % of the bytes must stay in
the clients' rack, by the nodes' metric.
A consumer without a rack shows which pauses are those of the writer and the leaders.
"""

import asyncio
import contextlib
import re
import time
import urllib.request
from collections import Counter
from collections.abc import Awaitable, Callable

from penstock.chaos.cluster import Action
from penstock.chaos.links import Links
from penstock.chaos.local import LocalCluster, LocalOptions
from penstock.chaos.scenario import GROUP_LIMITS, RACKS
from penstock.client import Admin
from penstock.client.local.ports import free_ports
from tests.suites.results import Result
from tests.suites.trial import ASSIGNMENTS, KAFKAS, TOPIC, Reader, Trial, nodes, with_clients

NEAR = 3
AIM = 0.95
CALM_S, FAULT_S = 20, 15
LONGEST_PAUSE_S = 30
"""A fault stays until all clients have gone on, but at most so much longer than FAULT_S."""
RETURN_S = 70
"""After so long, all clients are back at their followers."""


class NearestTrial(Trial):
    """See the module."""

    def __init__(self, cluster: LocalCluster, links: Links, metrics_ports: list[int]) -> None:
        super().__init__(cluster)
        self.links, self.metrics_ports = links, metrics_ports
        self.readers = {name: Reader() for name in (*KAFKAS, "penstock", "at the leaders")}
        self.sent: Counter[str] = Counter()
        """The sum of the nodes' metric, also over their restarts."""

    async def scrape(self, port: int) -> None:
        last: Counter[str] = Counter()
        while True:
            with contextlib.suppress(OSError):
                now = await asyncio.to_thread(_sent_bytes, port)
                self.sent += now if now.total() < last.total() else now - last
                last = now
            await asyncio.sleep(0.5)

    async def phase(self, name: str, seconds: float, *, is_calm: bool = False) -> None:
        """Watch for so long, and then until each client has a record that was committed after that."""
        since_s, before = time.monotonic(), self.sent.copy()
        await asyncio.sleep(seconds)
        went_on = await self.until_read(len(self.committed) + 1, LONGEST_PAUSE_S)
        sent = self.sent - before
        del sent["unknown"]
        share = sent["same"] / max(1, sent.total())
        pauses = ", ".join(f"{client} {one.longest_pause_s(since_s):.1f}" for client, one in self.readers.items())
        said = f"{share:.1%} of {sent.total()} bytes in the rack; longest pauses in s: {pauses}"
        self.note(name, said, passed=went_on and (share > AIM or not is_calm))

    async def play(self) -> None:
        async with Admin(self.cluster.bootstrap) as admin:
            await admin.create_topic(TOPIC, assignments=ASSIGNMENTS)
        async with asyncio.TaskGroup() as group:
            writing = group.create_task(self.write(1_000, 0.05))
            ours = self.read("penstock", rack=RACKS[NEAR - 1]), self.read("at the leaders")
            rack = {"client.rack": RACKS[NEAR - 1]}
            kafkas = [self.read_with(client, f"nearest-{client}", pace_s=0.0, kafka=rack) for client in KAFKAS]
            works = *ours, *kafkas, *map(self.scrape, self.metrics_ports)
            others = [group.create_task(work) for work in works]
            await self.until_read(1, LONGEST_PAUSE_S)
            await self.phase("no fault", CALM_S, is_calm=True)
            for name, (begin, end) in self.faults().items():
                await begin()
                await self.phase(name, FAULT_S)
                await end()
                await self.phase(f"{name}: the way back", RETURN_S)
                await self.phase(f"{name}: afterwards", CALM_S / 2, is_calm=True)
            self.is_writing = False
            await writing
            await self.until_read(len(self.committed), LONGEST_PAUSE_S)
            for task in others:
                task.cancel()
        self.note_what_was_read()

    def faults(self) -> dict[str, tuple[Callable[[], Awaitable[None]], Callable[[], Awaitable[None]]]]:
        do, links = self.cluster.do, self.links
        both = (*links.select([NEAR], [1, 2]), *links.select([1, 2], [NEAR]))
        return {
            "a silent link to one leader": (lambda: links.cut(links.select([NEAR], [1])), links.heal_all),
            "the near node is cut off": (lambda: links.cut(both), links.heal_all),
            "the near node is killed": (lambda: do(Action.KILL, NEAR), lambda: do(Action.START, NEAR)),
            "a leader is killed": (lambda: do(Action.KILL, 1), lambda: do(Action.START, 1)),
        }


def _sent_bytes(port: int) -> Counter[str]:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=2) as response:
        rows = re.findall(r'penstock_rack_sent_bytes_total\{consumer_rack="(\w+)"\} (\S+)', response.read().decode())
    return Counter({where: int(float(size)) for where, size in rows})


async def _run() -> list[Result]:
    ports = free_ports(3)
    options = LocalOptions(hosts=(), limits=GROUP_LIMITS, kafka=True, racks=RACKS)
    async with nodes("nearest", options, ports) as (cluster, links):
        trial = NearestTrial(cluster, links, ports)
        await trial.play()
    return trial.results


def run() -> list[Result]:
    """Run the suite, which takes about seven minutes."""
    return with_clients(_run)
