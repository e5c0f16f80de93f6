"""Measures how long a backup delays commits of transactions and plain writes, also when it dies during its pause.

    python -m benchmarks.restore_point [--partitions 1000] [--groups 100] [--rounds 3] [--nodes 3] [--path FOLDER]

Each partition has a record, and each group has committed its share of them in a transaction, so the backup must read
all offsets during its pause. One client commits transactions and another writes plain records, one at a time. Each
round runs `penstock backup create`, and then nothing for as long. In the end one backup is killed while commits are
paused, and another stalls then.
"""

import argparse
import asyncio
import json
import statistics
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from benchmarks.common.cluster import new_cluster
from penstock.chaos.backups import interrupted
from penstock.chaos.mirror_options import PENSTOCK
from penstock.client import Admin, Consumer, Producer
from penstock.client.local.cluster import DevCluster

PROBES = "probes"
PACE_S = 0.02
"""The time between two writes of a client. A pause that is shorter may go unnoticed."""
GROUPS_AT_ONCE = 10
TIMEOUT_MS = 120_000


class Span(NamedTuple):
    """A stretch of the monotonic clock."""

    began_s: float
    ended_s: float


def waits_ms(writes: Sequence[Span], windows: Sequence[Span]) -> list[float]:
    """Return the whole duration of each write that overlaps a window."""
    return [
        1000 * (one.ended_s - one.began_s)
        for one in writes
        if any(one.began_s < window.ended_s and window.began_s < one.ended_s for window in windows)
    ]


class Probes:
    """The two clients whose waits are measured."""

    def __init__(self, bootstrap: str) -> None:
        self.commits: list[Span] = []
        self.writes: list[Span] = []
        self.is_stopping = False
        self._bootstrap = bootstrap

    async def commit(self) -> None:
        """Commit transactions. The time counts from the acknowledgement of their record."""
        async with Producer(self._bootstrap, transactional_id=PROBES, linger_ms=0) as producer:
            while not self.is_stopping:
                async with producer.transaction() as transaction:
                    await (await transaction.send(PROBES, b"in a transaction"))
                    began_s = time.monotonic()
                self.commits.append(Span(began_s, time.monotonic()))
                await asyncio.sleep(PACE_S)

    async def write(self) -> None:
        """Write plain records to the partition of the transactions."""
        async with Producer(self._bootstrap, linger_ms=0) as producer:
            while not self.is_stopping:
                began_s = time.monotonic()
                await (await producer.send(PROBES, b"plain"))
                self.writes.append(Span(began_s, time.monotonic()))
                await asyncio.sleep(PACE_S)

    async def settle(self) -> None:
        """Wait until both clients have finished a write that began after this call."""
        now_s = time.monotonic()
        for spans in (self.commits, self.writes):
            while not spans or spans[-1].began_s < now_s:  # noqa: ASYNC110  the clients only keep lists
                await asyncio.sleep(PACE_S)


async def _fill(bootstrap: str, partitions: int, groups: int) -> None:
    """Give each group a topic with its share of the partitions."""
    shares = {f"shop-{number}": len(range(number, partitions, groups)) for number in range(groups)}
    async with Admin(bootstrap, timeout_ms=TIMEOUT_MS) as admin, Producer(bootstrap) as producer:
        await asyncio.gather(*(admin.create_topic(*one) for one in (*shares.items(), (PROBES, 1))))
        sent = [await producer.send(name, b"order", partition=at) for name in shares for at in range(shares[name])]
        await asyncio.gather(*sent)
    at_once = asyncio.Semaphore(GROUPS_AT_ONCE)

    async def consume(name: str, unread: int) -> None:
        consumer = Consumer(
            bootstrap, group=name, topics=[name], start="earliest", isolation="read_committed", auto_commit=False
        )
        async with at_once, Producer(bootstrap, transactional_id=name) as producer, consumer:
            while unread:
                async with producer.transaction(consumer):
                    unread -= len(await consumer.poll())

    await asyncio.gather(*(consume(*one) for one in shares.items()))


async def _back_up(cluster: DevCluster, probes: Probes, interruption: str | None = None) -> Span:
    """Run the command, and return when it ran. Raises RuntimeError if it is not the backup that is to be measured."""
    program = PENSTOCK if interruption is None else (*interrupted.COMMAND, interruption)
    command = [*program, "backup", "create", str(cluster.home / "backups"), "-b", cluster.bootstrap, "--format", "json"]
    began_s = time.monotonic()
    ran = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=False)
    await probes.settle()
    if interruption is not None and interrupted.INTERRUPTED not in ran.stderr:
        raise RuntimeError(f"the backup has not reached its pause: {ran.stderr}{ran.stdout}")
    if interruption is None and (ran.returncode or not json.loads(ran.stdout)["restore_point"]):
        raise RuntimeError(f"the backup is no restore point: {ran.stderr}{ran.stdout}")
    return Span(began_s, time.monotonic())


async def _measure(cluster: DevCluster, options: argparse.Namespace) -> None:
    await _fill(cluster.bootstrap, options.partitions, options.groups)
    probes, backups, idle = Probes(cluster.bootstrap), [], []
    async with asyncio.TaskGroup() as clients:
        clients.create_task(probes.commit())
        clients.create_task(probes.write())
        await probes.settle()
        for _ in range(options.rounds):
            backups.append(backup := await _back_up(cluster, probes))
            await asyncio.sleep(backup.ended_s - backup.began_s)
            idle.append(Span(backup.ended_s, time.monotonic()))
        killed = await _back_up(cluster, probes, interrupted.KILL)
        stalled = await _back_up(cluster, probes, interrupted.STALL)
        probes.is_stopping = True
    took = ", ".join(f"{one.ended_s - one.began_s:.1f}" for one in backups)
    print(f"{options.partitions} partitions, {options.groups} groups; the backups took {took} s\n")
    print("| backup | commit, median ms | longest of each round | plain write, median ms | longest of each round |")
    print("| --- | ---: | ---: | ---: | ---: |")
    rows = {"none": idle, "complete": backups, "killed in its pause": [killed], "stalled in its pause": [stalled]}
    for name, windows in rows.items():
        print(f"| {name} | {_cells(probes.commits, windows)} | {_cells(probes.writes, windows)} |")


def _cells(writes: Sequence[Span], windows: Sequence[Span]) -> str:
    longest = ", ".join(f"{max(waits_ms(writes, [window])):.0f}" for window in windows)
    return f"{statistics.median(waits_ms(writes, windows)):.1f} | {longest}"


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark, and print its statistics."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--partitions", type=int, default=1_000)
    parser.add_argument("--groups", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--path", type=Path, help="the folder for the nodes' data and the backups")
    options = parser.parse_args(arguments)
    if not 1 <= options.groups <= options.partitions or options.rounds < 1:
        parser.error("it needs a round, a group, and a partition for each group")
    with new_cluster(options.nodes, options.path) as cluster:
        asyncio.run(_measure(cluster, options))


if __name__ == "__main__":
    main()
