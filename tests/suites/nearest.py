"""Java, librdkafka, franz-go and Penstock's client read from the replicas in one rack, while nodes and links fail.

Three nodes have a rack each, and lead one partition each. Transactions write to all partitions, and every third aborts.
Each client must get every committed record in order, and no other. Without faults, over 95 % of the bytes must stay in
the clients' rack, by the nodes' metric. Kafka's clients are the programs of the chaos suite, each alone in a group.
A consumer without a rack shows which pauses are those of the writer and the leaders.
"""

import asyncio
import contextlib
import json
import re
import shutil
import socket
import sys
import time
import urllib.request
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from itertools import count, pairwise

from penstock.chaos.cluster import Action
from penstock.chaos.disks import DEFAULT_BYTES, DiskKind
from penstock.chaos.history import payload, value_of
from penstock.chaos.links import Links
from penstock.chaos.local import LocalCluster, LocalOptions
from penstock.chaos.member.plan import MemberPlan
from penstock.chaos.programs import prepare
from penstock.chaos.scenario import GROUP_LIMITS, RACKS
from penstock.chaos.testbed import _disks
from penstock.chaos.toxiproxy import ToxiproxyMissingError, ToxiproxyServer
from penstock.client import Admin, Consumer, Producer, TransactionAbortedError
from penstock.client.local.ports import free_ports
from tests.suites import running
from tests.suites.results import Outcome, Result

TOPIC, NEAR = "orders", 3
KAFKAS = ("java", "librdkafka", "franz-go")
AIM = 0.95
CALM_S, FAULT_S = 20, 15
LONGEST_PAUSE_S = 30
"""A fault stays until all clients have gone on, but at most so much longer than FAULT_S."""
RETURN_S = 70
"""After so long, all clients are back at their followers."""
MEMBER = "import socket; from penstock.chaos.member.program import live; live(socket.socket(fileno={}))"


class Reader:
    """What one client has got. A member of a group may get records again."""

    def __init__(self) -> None:
        self.values: list[list[int]] = [[], [], []]
        self.times: list[list[float]] = [[], [], []]
        self.repeats = 0
        self._seen: set[tuple[int, int, int]] = set()

    def got(self, partition: int, offset: int, value: int) -> None:
        if (partition, offset, value) in self._seen:
            self.repeats += 1
            return
        self._seen.add((partition, offset, value))
        self.values[partition].append(value)
        self.times[partition].append(time.monotonic())

    def longest_pause_s(self, since_s: float) -> float:
        ranges = ([since_s, *(at for at in times if at > since_s), time.monotonic()] for times in self.times)
        return max(later - at for times in ranges for at, later in pairwise(times))


class Trial:
    """One cluster with its writer and readers."""

    def __init__(self, cluster: LocalCluster, links: Links, metrics_ports: list[int]) -> None:
        self.cluster, self.links, self.metrics_ports = cluster, links, metrics_ports
        self.readers = {name: Reader() for name in (*KAFKAS, "penstock", "at the leaders")}
        self.committed: list[int] = []
        self.is_writing = True
        self.sent: Counter[str] = Counter()
        """The sum of the nodes' metric, also over their restarts."""
        self.results: list[Result] = []

    async def write(self) -> None:
        async with Producer(self.cluster.bootstrap, transactional_id="writer") as producer:
            for number in count(1):
                if not self.is_writing:
                    return
                with contextlib.suppress(TransactionAbortedError):
                    async with producer.transaction() as transaction:
                        sent = [await transaction.send(TOPIC, payload(number, 1_000), partition=n) for n in range(3)]
                        await asyncio.gather(*sent)
                        if number % 3 == 0:
                            await transaction.abort()
                    self.committed += [number] * (number % 3 != 0)
                await asyncio.sleep(0.05)

    async def read(self, name: str, rack: str | None) -> None:
        async with Consumer(self.cluster.bootstrap, topics=TOPIC, isolation="read_committed", rack=rack) as consumer:
            async for record in consumer:
                self.readers[name].got(record.partition, record.offset, value_of(record.value))

    async def read_with(self, client: str) -> None:
        plan = MemberPlan(
            self.cluster.kafka, client, (TOPIC,), 0.0, "manual", session_timeout_ms=60_000, pace_s=0.0,
            kafka={"client.rack": RACKS[NEAR - 1]}, client=client, program=prepare.command(client),
        )  # fmt: skip
        ours, theirs = socket.socketpair()
        with theirs, (running.FOLDER / f"nearest-{client}.log").open("w") as log:
            command = sys.executable, "-P", "-c", MEMBER.format(theirs.fileno())
            process = await asyncio.create_subprocess_exec(*command, pass_fds=[theirs.fileno()], stderr=log)
        lines, orders = await asyncio.open_connection(sock=ours, limit=1 << 24)
        try:
            orders.write(plan.to_line())
            async for line in lines:
                for read in json.loads(line).get("reads", ()):
                    for offset, value, _ in read["records"]:
                        self.readers[client].got(read["partition"], offset, value)
            raise AssertionError(f"{client} has ended")
        finally:
            orders.close()
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()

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
        went_on = await self.until_read(len(self.committed) + 1)
        sent = self.sent - before
        del sent["unknown"]
        share = sent["same"] / max(1, sent.total())
        pauses = ", ".join(f"{client} {one.longest_pause_s(since_s):.1f}" for client, one in self.readers.items())
        said = f"{share:.1%} of {sent.total()} bytes in the rack; longest pauses in s: {pauses}"
        self.note(name, said, passed=went_on and (share > AIM or not is_calm))

    async def until_read(self, records: int) -> bool:
        until_s = time.monotonic() + LONGEST_PAUSE_S
        while any(len(values) < records for one in self.readers.values() for values in one.values):
            if time.monotonic() > until_s:
                return False
            await asyncio.sleep(0.1)
        return True

    def note(self, name: str, said: str, *, passed: bool) -> None:
        print(f"  {name}: {said}", flush=True)
        self.results.append(Result(name, Outcome.PASSED if passed else Outcome.FAILED, said))

    async def play(self) -> None:
        async with Admin(self.cluster.bootstrap) as admin:
            await admin.create_topic(TOPIC, assignments=[[1, 2, 3], [2, 3, 1], [3, 1, 2]])
        async with asyncio.TaskGroup() as group:
            writing = group.create_task(self.write())
            ours = self.read("penstock", RACKS[NEAR - 1]), self.read("at the leaders", None)
            works = *ours, *map(self.read_with, KAFKAS), *map(self.scrape, self.metrics_ports)
            others = [group.create_task(work) for work in works]
            await self.until_read(1)
            await self.phase("no fault", CALM_S, is_calm=True)
            for name, (begin, end) in self.faults().items():
                await begin()
                await self.phase(name, FAULT_S)
                await end()
                await self.phase(f"{name}: the way back", RETURN_S)
                await self.phase(f"{name}: afterwards", CALM_S / 2, is_calm=True)
            self.is_writing = False
            await writing
            await self.until_read(len(self.committed))
            for task in others:
                task.cancel()
        for client, one in self.readers.items():
            said = f"{[len(values) for values in one.values]} of {len(self.committed)} records, {one.repeats} again"
            self.note(client, said, passed=one.values == [self.committed] * 3)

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


@contextlib.asynccontextmanager
async def _trial() -> AsyncIterator[Trial]:
    folder = running.FOLDER / "nearest"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    options = LocalOptions(hosts=(), limits=GROUP_LIMITS, kafka=True, racks=RACKS)
    async with contextlib.AsyncExitStack() as stack:
        server = ToxiproxyServer.start(folder / "toxiproxy.log")
        stack.callback(server.close)
        disks, _ = _disks(folder / "disks", options, DiskKind.PLAIN, DEFAULT_BYTES)
        stack.callback(disks.close)
        cluster, link_plan = LocalCluster.plan(folder / "cluster", options, disks)
        stack.push_async_callback(cluster.end)
        ports, nodes = free_ports(3), cluster._cluster
        nodes.save_plan(nodes.plan.with_metrics(ports))
        links = link_plan.make(server)
        cluster.route(links)
        await cluster.start()
        yield Trial(cluster, links, ports)


async def _run() -> list[Result]:
    async with _trial() as trial:
        await trial.play()
    return trial.results


def run() -> list[Result]:
    """Run the suite, which takes about seven minutes."""
    try:
        for client in KAFKAS:
            if reason := prepare.missing(client):
                raise running.UnavailableError(reason)
            prepare.command(client)
        return asyncio.run(_run())
    except (prepare.ProgramError, ToxiproxyMissingError) as error:
        raise running.UnavailableError(str(error)) from error
