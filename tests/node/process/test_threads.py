"""Work in threads: its limits, its age, and what is left when it hangs."""

import asyncio
import gc
import re
import subprocess
import sys
import threading
import weakref
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.node.process import threads
from penstock.node.process.threads import Work, in_thread, oldest_disk_work
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.scheduler import START, Scheduler
from tests.waiting import until

READ = Work.READ.value
NODE = Path(threads.__file__).parents[1]
OTHER_WAYS = {
    r"to_thread|run_in_executor|PoolExecutor|\b(Thread|Timer)\(": ["process/threads.py"],
    r"getaddrinfo\(|getnameinfo\(|gethostbyname|getfqdn": ["network/tls/port.py"],
    r"open_connection\(|create_connection\((?!.*sock=)": [],
}
"""What runs work in a thread or looks up a name, and the files that may use it. Ports open before a node serves."""


@pytest.mark.parametrize("pattern", OTHER_WAYS)
def test_a_node_has_no_other_way_to_a_thread(pattern: str) -> None:
    """Use `in_thread` or `connect_by_name`: the event loop's own threads are few, shared by all, and have no age."""
    using = [str(path.relative_to(NODE)) for path in NODE.rglob("*.py") if re.search(pattern, path.read_text())]
    assert sorted(using) == OTHER_WAYS[pattern]


def test_the_manual_has_the_limits() -> None:
    manual = (Path(__file__).parents[3] / "docs/operations/limits.md").read_text()
    for what, at_once, most, per_key, is_quick in (kind.value for kind in Work):
        rest = rf"{per_key} \| yes" if is_quick else rf"({per_key} )?\|"
        assert re.search(rf"\| {what} \| {at_once} \| {most} \| {rest} \|\n", manual), what


class Disk:
    """Its reads hang in real threads until it answers."""

    def __init__(self) -> None:
        self.begun: list[object] = []
        self.answers = threading.Event()

    def read(self, name: object) -> object:
        self.begun.append(name)
        self.answers.wait()
        return name

    def start(self, key: object, kind: Work = Work.READ) -> asyncio.Task[object]:
        return asyncio.create_task(in_thread(kind, self.read, key, key=key))


@pytest.fixture
def disk() -> Iterator[Disk]:
    disk = Disk()
    yield disk
    disk.answers.set()


async def give_up(*tasks: asyncio.Task[object]) -> None:
    await asyncio.sleep(0)
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


async def test_the_caller_gets_the_result_or_the_error_of_another_thread() -> None:
    assert await in_thread(Work.READ, threading.get_ident) != threading.get_ident()
    with pytest.raises(ZeroDivisionError):
        await in_thread(Work.READ, divmod, 1, 0, key="a")
    assert oldest_disk_work() is None


async def test_a_reader_that_tries_again_and_again_takes_only_the_places_of_its_key(disk: Disk) -> None:
    for _ in range(2 * READ.threads):
        await give_up(disk.start("hung"))
    assert await in_thread(Work.READ, int, "7", key="other") == 7
    await until(lambda: len(disk.begun) >= READ.per_key)
    disk.answers.set()
    assert await disk.start("hung") == "hung"
    assert len(disk.begun) == READ.per_key + 1


async def test_work_that_fills_all_threads_of_its_kind_leaves_the_other_kinds_alone(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(threads, "STALLED_S", 0.01)
    reads = [disk.start(key) for key in range(READ.threads + 5)]
    await until(lambda: len(disk.begun) == READ.threads)
    for kind in set(Work) - {Work.READ}:
        assert await in_thread(kind, int, "7", key=0) == 7
    assert len(disk.begun) == READ.threads
    disk.answers.set()
    assert await asyncio.gather(*reads) == list(range(READ.threads + 5))


async def test_a_caller_that_leaves_the_queue_passes_its_turn_on(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threads, "STALLED_S", 3_600)
    running = disk.start("first", Work.SCRUB)
    leaving, staying = disk.start("second", Work.SCRUB), disk.start("second", Work.SCRUB)
    await give_up(leaving)
    disk.answers.set()
    await asyncio.gather(running, staying)
    assert disk.begun == ["first", "second"]


async def test_work_for_which_no_thread_can_be_started_fails_and_frees_its_place() -> None:
    former = threading.stack_size(2**60)
    try:
        with pytest.raises(RuntimeError, match="thread"):
            await in_thread(Work.SCRUB, int, key="a")
    finally:
        threading.stack_size(former)
    assert await in_thread(Work.SCRUB, int, key="a") == 0


def slow_loop(scheduler: Scheduler) -> SimLoop:
    """Return a loop whose threads take 100 s."""
    loop = SimLoop(scheduler, "node", lambda: 0.0)
    loop.thread_lag = lambda: 50.0
    return loop


def test_stalled_work_lets_the_next_begin() -> None:
    scheduler, begun = Scheduler(0), list[int]()
    loop = slow_loop(scheduler)
    for key in range(3 * READ.at_once):
        loop.create_task(in_thread(Work.READ, lambda: begun.append(round(scheduler.now - START - 50)), key=key))
    scheduler.run_until(START + 200)
    assert begun == sorted([0, 1, 2] * READ.at_once)


def test_each_node_knows_the_age_of_its_own_disk_work_until_the_thread_ends() -> None:
    scheduler = Scheduler(0)
    loop, other = slow_loop(scheduler), slow_loop(scheduler)
    other.create_task(in_thread(Work.LOOKUP, int))
    first, _ = (loop.create_task(in_thread(Work.SEARCH, int, key="a")) for _ in range(2))
    loop.call_later(5, first.cancel)
    seen = []
    for each, at_s in ((loop, 30.0005), (other, 31), (loop, 130.0005), (loop, 201)):
        each.call_later(at_s, lambda: seen.append(oldest_disk_work()))
    scheduler.run_until(START + 300)
    assert seen == [
        threads.PendingWork(Work.SEARCH, "a", 30_000, 30_000),
        None,
        threads.PendingWork(Work.SEARCH, "a", 130_000, 30_000),
        None,
    ]


def test_work_that_hangs_does_not_keep_a_dead_node_in_memory() -> None:
    scheduler = Scheduler(0)
    loop = slow_loop(scheduler)
    for _ in range(5):
        loop.create_task(in_thread(Work.READ, id, loop, key="a"))
    loop.call_later(1, loop.close)
    scheduler.run_until(START + 300)
    remains = weakref.ref(loop)
    del loop, scheduler
    gc.collect()
    assert remains() is None


def test_a_process_exits_while_a_thread_hangs() -> None:
    program = """
import asyncio, threading
from penstock.node.process.threads import Work, in_thread
async def main():
    await asyncio.wait([asyncio.create_task(in_thread(Work.READ, threading.Event().wait))], timeout=0.01)
asyncio.run(main())
"""
    assert subprocess.run([sys.executable, "-c", program], timeout=60, check=False).returncode == 0
