"""What the suites `nearest` and `tiers` share: three nodes, a writer of transactions, and readers with four clients.

Kafka's clients are the programs of the chaos suite, each alone in a group.
"""

import asyncio
import contextlib
import json
import shutil
import socket
import sys
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from itertools import count, pairwise
from typing import Any

from penstock.chaos.disks import DEFAULT_BYTES, DiskKind
from penstock.chaos.history import payload, value_of
from penstock.chaos.links import Links
from penstock.chaos.local import LocalCluster, LocalOptions
from penstock.chaos.member.plan import MemberPlan
from penstock.chaos.programs import prepare
from penstock.chaos.testbed import _disks
from penstock.chaos.toxiproxy import ToxiproxyMissingError, ToxiproxyServer
from penstock.client import Consumer, Producer, TransactionAbortedError
from tests.suites import running
from tests.suites.results import Outcome, Result

TOPIC = "orders"
ASSIGNMENTS = [[1, 2, 3], [2, 3, 1], [3, 1, 2]]
KAFKAS = ("java", "librdkafka", "franz-go")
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

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.readers: dict[str, Reader] = {}
        self.committed: list[int] = []
        self.is_writing = True
        self.results: list[Result] = []
        self._numbers = count(1)

    async def write(self, size: int, pause_s: float) -> None:
        """Write to all partitions in each transaction, and abort every third, until `is_writing` is reset."""
        async with Producer(self.cluster.bootstrap, transactional_id="writer") as producer:
            for number in self._numbers:
                if not self.is_writing:
                    return
                with contextlib.suppress(TransactionAbortedError):
                    async with producer.transaction() as transaction:
                        sent = [await transaction.send(TOPIC, payload(number, size), partition=n) for n in range(3)]
                        await asyncio.gather(*sent)
                        if number % 3 == 0:
                            await transaction.abort()
                    self.committed += [number] * (number % 3 != 0)
                await asyncio.sleep(pause_s)

    async def read(self, name: str, pause_s: float = 0.0, **options: Any) -> None:
        async with Consumer(self.cluster.bootstrap, topics=TOPIC, isolation="read_committed", **options) as consumer:
            async for record in consumer:
                self.readers[name].got(record.partition, record.offset, value_of(record.value))
                await asyncio.sleep(pause_s)

    async def read_with(self, client: str, group: str, **options: Any) -> None:
        """Run a member. franz-go's leaves its group if a proxy connects it to a node that is down, and starts again."""
        while (last := await self._run_member(client, group, **options)).get("f") == "group_left":
            print(f"  {client} has left its group, and starts again", flush=True)
        raise AssertionError(f"{client} has ended: {last}")

    async def _run_member(self, client: str, group: str, **options: Any) -> dict[str, Any]:
        """Return the last event of its program."""
        plan = MemberPlan(
            self.cluster.kafka, group, (TOPIC,), 0.0, "manual", session_timeout_ms=60_000, client=client,
            program=prepare.command(client), **options,
        )  # fmt: skip
        ours, theirs = socket.socketpair()
        with theirs, (running.FOLDER / f"{group}.log").open("w") as log:
            command = sys.executable, "-P", "-c", MEMBER.format(theirs.fileno())
            process = await asyncio.create_subprocess_exec(*command, pass_fds=[theirs.fileno()], stderr=log)
        lines, orders = await asyncio.open_connection(sock=ours, limit=1 << 24)
        try:
            orders.write(plan.to_line())
            event: dict[str, Any] = {}
            async for line in lines:
                for read in (event := json.loads(line)).get("reads", ()):
                    for offset, value, _ in read["records"]:
                        self.readers[client].got(read["partition"], offset, value)
            return event
        finally:
            orders.close()
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()

    async def until_read(self, records: int, patience_s: float) -> bool:
        until_s = time.monotonic() + patience_s
        while any(len(values) < records for one in self.readers.values() for values in one.values):
            if time.monotonic() > until_s:
                return False
            await asyncio.sleep(0.1)
        return True

    def note(self, name: str, said: str, *, passed: bool) -> None:
        print(f"  {name}: {said}", flush=True)
        self.results.append(Result(name, Outcome.PASSED if passed else Outcome.FAILED, said))

    def note_what_was_read(self, prefix: str = "") -> None:
        """Each reader must have got every committed record in order, and no other."""
        for client, one in self.readers.items():
            said = f"{[len(values) for values in one.values]} of {len(self.committed)} records, {one.repeats} again"
            self.note(prefix + client, said, passed=one.values == [self.committed] * 3)


@contextlib.asynccontextmanager
async def nodes(
    suite: str, options: LocalOptions, metrics_ports: Sequence[int] = ()
) -> AsyncIterator[tuple[LocalCluster, Links]]:
    """Run a new cluster behind proxies."""
    folder = running.FOLDER / suite
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    async with contextlib.AsyncExitStack() as stack:
        server = ToxiproxyServer.start(folder / "toxiproxy.log")
        stack.callback(server.close)
        disks, _ = _disks(folder / "disks", options, DiskKind.PLAIN, DEFAULT_BYTES)
        stack.callback(disks.close)
        cluster, link_plan = LocalCluster.plan(folder / "cluster", options, disks)
        stack.push_async_callback(cluster.end)
        if metrics_ports:
            cluster._cluster.save_plan(cluster._cluster.plan.with_metrics(metrics_ports))
        links = link_plan.make(server)
        cluster.route(links)
        await cluster.start()
        yield cluster, links


def with_clients(play: Callable[[], Coroutine[None, None, list[Result]]]) -> list[Result]:
    """Build the programs of Kafka's clients, and run a suite. Raises UnavailableError."""
    try:
        for client in KAFKAS:
            if reason := prepare.missing(client):
                raise running.UnavailableError(reason)
            prepare.command(client)
        return asyncio.run(play())
    except (prepare.ProgramError, ToxiproxyMissingError) as error:
        raise running.UnavailableError(str(error)) from error
