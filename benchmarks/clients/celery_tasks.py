"""Measures Celery's tasks a second, and the time until a task starts, on Penstock and on Redis.

    python -m benchmarks.celery_tasks [--turns 6] [--tasks 600] [--callers 1 4] [--path DIR]
    python -m benchmarks.celery_tasks --idle 30 [--turns 3] [--queues 20]

It needs `redis-server`, and Linux. The brokers are one Redis with `appendfsync always`, one node, and three nodes. Each
has a prefork worker with late acks and no result backend, and its tasks do nothing. All stay up and take turns, every
second time backwards, after a turn that is not counted. In each turn:

1. For each number of --callers, so many processes call --tasks tasks in all, one `delay()` after the other. The rate
   counts from the first call to the last start. The CPU time of the worker leaves out its children.
2. One process calls --lone tasks, with a pause after each. The wait counts from before `delay()` to the task's start.

The summary has the median and the range of the turns. A ratio compares the rates of one turn.

With --idle, it measures only the CPU time of idle workers, for so many seconds in each turn. One worker has one queue,
and the other has --queues. Both run at the same time, at one node, and rest for a turn before. That needs no Redis.
"""

import argparse
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path

from benchmarks.common.cluster import new_cluster
from benchmarks.common.disks import NoDiskError, check_disk, sync_latency
from benchmarks.common.procfs import usage
from benchmarks.peers.celery_site import Shape, Site, site
from benchmarks.peers.redis_server import SYNCED, NoRedisError, redis_server
from penstock.cli.bench.machine import interpreter

REDIS = "Redis"
CLUSTERS = {"one node": 1, "three nodes": 3}
RATE = "tasks a second"
PAUSE_S = 0.03
"""Between lone tasks: longer than one takes."""

type Stats = dict[str, float]
"""What one broker has reached in one turn, by name."""


@dataclass(frozen=True, slots=True)
class Contender:
    """A broker's processes, and its worker and callers."""

    pids: Sequence[int]
    site: Site

    def turn(self, callers: Sequence[int], tasks: int, lone: int) -> Stats:
        """Measure everything once."""
        stats: Stats = {}
        for count in callers:
            stats |= {f"{count} calling, {name}": value for name, value in self._rate(count, tasks).items()}
        waits_ms = [1000 * (start.started_at - start.called_at) for start in self.site.call(1, lone, PAUSE_S)]
        percentiles = statistics.quantiles(waits_ms, n=100, method="inclusive")
        return stats | {"wait in ms, p50": percentiles[49], "wait in ms, p95": percentiles[94]}

    def _rate(self, callers: int, tasks: int) -> Stats:
        before = self._cpu_s()
        starts = self.site.call(callers, tasks // callers)
        seconds = max(start.started_at for start in starts) - min(start.called_at for start in starts)
        used = {name: 1000 * (cpu_s - before[name]) / len(starts) for name, cpu_s in self._cpu_s().items()}
        return {RATE: len(starts) / seconds} | {f"ms of CPU for a task, {name}": ms for name, ms in used.items()}

    def _cpu_s(self) -> dict[str, float]:
        callers = [caller.pid for caller in self.site.callers]
        groups = {"broker": self.pids, "worker": [self.site.worker.pid], "callers": callers}
        return {name: sum(usage(pid).cpu_s for pid in pids) for name, pids in groups.items()}


@contextmanager
def contenders(folder: Path, shape: Shape) -> Iterator[dict[str, Contender]]:
    """Start all brokers with their files in a folder. Raises NoRedisError."""
    with ExitStack() as stack:
        redis = stack.enter_context(redis_server(folder, *SYNCED))
        print(f"{interpreter()}, Celery {version('celery')}, Redis {redis.version}", flush=True)
        found = {REDIS: Contender([redis.pid], stack.enter_context(site(redis.url, shape)))}
        for name, nodes in CLUSTERS.items():
            cluster = stack.enter_context(new_cluster(nodes, folder))
            pids = [process.pid for node_id in cluster.node_ids if (process := cluster.process(node_id))]
            url = f"penstock://{cluster.bootstrap.partition(',')[0]}"
            found[name] = Contender(pids, stack.enter_context(site(url, shape)))
        yield found


def measure(brokers: Mapping[str, Contender], asked: argparse.Namespace) -> dict[str, list[Stats]]:
    """Let the brokers take their turns, and return the statistics of each."""
    turns: dict[str, list[Stats]] = defaultdict(list)
    for broker in brokers.values():
        broker.turn(asked.callers, asked.tasks, lone=2)
    for turn in range(asked.turns):
        for name in reversed(list(brokers)) if turn % 2 else brokers:
            turns[name].append(stats := brokers[name].turn(asked.callers, asked.tasks, asked.lone))
            rates = " and ".join(f"{value:,.0f}" for statistic, value in stats.items() if statistic.endswith(RATE))
            print(f"{turn + 1}: {name}: {rates} {RATE}", flush=True)
    return turns


def measure_idle(folder: Path, asked: argparse.Namespace) -> Iterator[str]:
    """Measure idle workers with one queue and with many, and return the lines of the summary."""
    with ExitStack() as stack:
        url, pids = f"penstock://{stack.enter_context(new_cluster(1, folder)).bootstrap}", []
        for queues in (1, asked.queues):
            one = stack.enter_context(site(f"{url}/with{queues}", Shape(1, asked.children, asked.prefetch, queues)))
            one.call(1, 1)
            pids.append(one.worker.pid)
        _, *turns = [_idle_ms(pids, asked.idle) for _ in range(asked.turns + 1)]
    yield "ms of CPU in a second, idle worker"
    yield f"  1 queue: {_spread([one for one, _ in turns])}"
    ratios = _spread([many / one for one, many in turns])
    yield f"  {asked.queues} queues: {_spread([many for _, many in turns])}; over 1 queue {ratios}"


def _idle_ms(pids: Sequence[int], seconds: float) -> list[float]:
    clocks = [(~pid << 3) | 2 for pid in pids]  # Linux's CPU clock of a process, which is finer than /proc
    before = [time.clock_gettime(clock) for clock in clocks]
    time.sleep(seconds)
    return [1000 * (time.clock_gettime(clock) - cpu_s) / seconds for clock, cpu_s in zip(clocks, before, strict=True)]


def report(turns: Mapping[str, Sequence[Stats]]) -> Iterator[str]:
    """Return the lines of the summary."""
    for statistic in turns[REDIS][0]:
        yield statistic
        for name, its in turns.items():
            line = f"  {name}: {_spread([turn[statistic] for turn in its])}"
            if statistic.endswith(RATE) and name != REDIS:
                ratios = [ours[statistic] / theirs[statistic] for ours, theirs in zip(its, turns[REDIS], strict=True)]
                line += f"; over {REDIS} {_spread(ratios)}"
            yield line


def _spread(values: Sequence[float]) -> str:
    digits = 0 if min(values) >= 100 else 2
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})"


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--turns", type=int, default=6)
    parser.add_argument("--tasks", type=int, default=600, help="for each rate")
    parser.add_argument("--lone", type=int, default=40, help="tasks for the wait")
    parser.add_argument("--callers", type=int, nargs="+", default=[1, 4])
    parser.add_argument("--children", type=int, default=4, help="of the worker's pool")
    parser.add_argument("--prefetch", type=int, default=4, help="Celery's worker_prefetch_multiplier")
    parser.add_argument("--idle", type=float, default=0, metavar="SECONDS", help="measure idle workers instead")
    parser.add_argument("--queues", type=int, default=20, help="of the second idle worker")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to use")
    asked = parser.parse_args()
    if min(asked.turns, asked.children, *asked.callers) < 1 or asked.tasks < max(asked.callers) or asked.lone < 2:
        parser.error("it takes at least one turn, child and caller, a task for each caller, and two lone tasks")
    if asked.idle < 0 or asked.queues < 2:
        parser.error("--idle is not negative, and --queues is at least 2")
    with tempfile.TemporaryDirectory(prefix="penstock-bench-", dir=asked.path) as name:
        folder = Path(name)
        if asked.idle:
            print(*measure_idle(folder, asked), sep="\n")
            return
        try:
            print(f"{check_disk(folder)}, a sync takes {sync_latency(folder).percentile(50):.2f} ms", flush=True)
            with contenders(folder, Shape(max(asked.callers), asked.children, asked.prefetch)) as brokers:
                turns = measure(brokers, asked)
        except (NoDiskError, NoRedisError) as error:
            parser.exit(1, f"{error}\n")
    print(*report(turns), sep="\n")


if __name__ == "__main__":
    main()
