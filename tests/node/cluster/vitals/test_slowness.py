"""When an event loop or a disk counts as slow, and what is said of it."""

import pytest

from penstock.node.cluster.vitals.slowness import DISK_WINDOW_MS, TICKS, EventLoopLagDetector, SlowDiskDetector
from penstock.storage.durations import SlowCommitStats

TICK_MS, SLOW_MS = 200, 100


class Loop:
    def __init__(self) -> None:
        self.pace = EventLoopLagDetector(TICK_MS, SLOW_MS)
        self.now_ms = self.busy_ms = 0

    def tick(self, times: int, late_ms: int = 0, busy: float = 0.0) -> bool:
        for _ in range(times):
            self.now_ms += TICK_MS + late_ms
            self.busy_ms += round(busy * (TICK_MS + late_ms))
            self.pace.observe(self.now_ms, self.busy_ms)
        return self.pace.is_slow


def test_a_process_that_stood_still_once_is_not_overloaded() -> None:
    loop = Loop()
    assert not loop.tick(2)
    assert not loop.tick(1, late_ms=60_000)
    assert not loop.tick(TICKS, late_ms=SLOW_MS - 1)


@pytest.mark.parametrize(("busy", "cause"), [(1.0, "it was busy with one piece of work"), (0.0, "it was frozen")])
def test_a_stall_is_told_once_with_its_cause(busy: float, cause: str) -> None:
    loop = Loop()
    loop.tick(2, late_ms=999)
    assert loop.pace.stall() is None
    loop.tick(1, late_ms=23_400, busy=busy)
    assert str(loop.pace.stall()).startswith(f"this node answered nobody for 23.4 s: {cause}")
    loop.tick(1)
    assert loop.pace.stall() is None
    assert loop.tick(TICKS, late_ms=2_000)
    assert loop.pace.stall() is None, "overload has a line of its own"


def test_overload_begins_with_most_ticks_and_ends_with_few() -> None:
    loop = Loop()
    loop.tick(TICKS)
    assert not loop.tick(12, late_ms=SLOW_MS)
    assert loop.tick(1, late_ms=SLOW_MS)
    assert loop.tick(TICKS - 5), "five late ticks are left"
    assert not loop.tick(1)


@pytest.mark.parametrize(("busy", "cause"), [(0.9, "busy with its clients"), (0.2, "its machine lacks processor time")])
def test_overload_names_its_cause(busy: float, cause: str) -> None:
    loop = Loop()
    assert loop.tick(TICKS + 1, late_ms=300, busy=busy)
    assert loop.pace.text().startswith("it does its work 300 ms late; ")
    assert cause in loop.pace.text()
    assert f"{busy:.0%} of the time" in loop.pace.text()


def test_slow_commits_now_and_then_are_no_slow_disk() -> None:
    disk = SlowDiskDetector()
    for count in range(100):
        disk.observe(count * 20_000, SlowCommitStats(count, count * 1.0))
        assert not disk.is_slow


def test_a_disk_is_slow_until_its_slow_commits_are_old() -> None:
    disk = SlowDiskDetector()
    for count in range(7):
        assert not disk.is_slow
        disk.observe(count * 1_000, SlowCommitStats(count, count * 0.5))
    assert disk.is_slow
    assert disk.text() == "6 commits have taken 0.50 s each in the last 30 s"
    disk.observe(DISK_WINDOW_MS + 4_000, SlowCommitStats(6, 3.0))
    assert disk.is_slow
    disk.observe(DISK_WINDOW_MS + 5_000, SlowCommitStats(6, 3.0))
    assert not disk.is_slow


def test_a_disk_that_hangs_is_slow_before_the_commit_ends() -> None:
    disk = SlowDiskDetector()
    disk.observe(0, SlowCommitStats())
    for seconds in (3, 100):
        disk.observe(seconds * 1_000, SlowCommitStats(waiting_s=seconds))
        assert disk.is_slow
        assert disk.text() == f"a commit has been waiting for it for {seconds}.0 s"
    disk.observe(101_000, SlowCommitStats(1, 101.0))
    assert disk.text() == "a commit has taken 101.0 s"


def test_a_commit_in_which_the_process_was_frozen_is_no_slow_disk() -> None:
    disk, loop = SlowDiskDetector(), Loop()
    loop.tick(1)
    disk.observe(loop.now_ms, SlowCommitStats())
    loop.tick(1, late_ms=42_000)
    disk.observe(loop.now_ms, SlowCommitStats(waiting_s=42.1), loop.pace.frozen_ms)
    for _ in range(2 * DISK_WINDOW_MS // TICK_MS):
        assert not disk.is_slow
        loop.tick(1)
        disk.observe(loop.now_ms, SlowCommitStats(1, 42.2), loop.pace.frozen_ms)
