"""Shows the progress of `penstock mirror run`: a bar on a terminal, and otherwise a line now and then.

A topic is in its "first copy" until it has caught up with the source cluster once. After that, the mirror "follows" it.
"""

import sys
from collections import deque
from collections.abc import Sequence

from penstock.cli.common.output import say
from penstock.cli.common.terminal import ProgressBar
from penstock.cli.common.times import duration_text
from penstock.cli.tools.backup import size_text
from penstock.client.clock import Clock
from penstock.mirror.runner import MirrorRunner, TopicProgress
from penstock.protocol.backoff import Backoff
from penstock.protocol.wording import counted

LOOK_MS = 200
RATE_MS = 10_000
"""Rates are averaged over this time."""
FIRST_LINE_MS, LINE_MS = 5_000, 60_000
"""Without a terminal, the pause between progress lines of a first copy doubles from FIRST_LINE_MS up to LINE_MS."""
FOLLOWING_LINE_MS = 600_000
NEW_TOPIC_MS = 3_000
"""A new topic that is copied within this time gets no progress bar."""


class FirstCopyMeter:
    """The amount, rate and time left of a first copy. Pure."""

    def __init__(self) -> None:
        self.copied = 0
        self.total = 0
        self._samples: deque[tuple[int, int, int]] = deque()
        """Each sample has the time, the records that are left, and the copied bytes."""

    def on_progress(self, topics: Sequence[TopicProgress], copied_bytes: int, now_ms: int) -> None:
        """Take a sample."""
        self.copied = sum(one.copied_records for one in topics)
        self.total = self.copied + sum(one.behind_records for one in topics)
        if self._samples and not self._samples[-1][2]:  # before the first byte, the total is still being found out
            self._samples.clear()
        self._samples.append((now_ms, self.total - self.copied, copied_bytes))
        while len(self._samples) > 2 and self._samples[1][0] <= now_ms - RATE_MS:
            self._samples.popleft()

    def text(self) -> str:
        """Return a line for people. The time left allows for what the source gets meanwhile."""
        parts = [f"{self.copied:,} of {counted(self.total, 'record')}"]
        if self._samples:
            (first_ms, first_left, first_bytes), (last_ms, left, size) = self._samples[0], self._samples[-1]
            parts.append(size_text(size))
            if (passed_ms := last_ms - first_ms) > 0:
                parts.append(f"{size_text((size - first_bytes) * 1000 // passed_ms)}/s")
            if passed_ms > 0 and first_left > left:
                parts.append(f"{duration_text(max(1_000, left * passed_ms // (first_left - left)))} left")
        return ", ".join(parts)


def is_in_first_copy(topics: Sequence[TopicProgress]) -> bool:
    """Return whether a topic has yet to catch up. One with a stopped partition may never do so."""
    return any(not one.has_caught_up and not one.stopped_partitions for one in topics)


def following_text(topics: Sequence[TopicProgress]) -> str:
    """Return the line for a mirror whose first copy is over."""
    running = [one for one in topics if not one.stopped_partitions]
    text = f"following {counted(len(running), 'topic')}"
    if running:
        records = counted(sum(one.copied_records for one in running), "record")
        text += f" with {records}, {duration_text(max(one.behind_ms for one in running))} behind"
    stopped = len(topics) - len(running)
    return text + (f"; {counted(stopped, 'topic')} stopped: see `penstock mirror status`" if stopped else "")


async def show_progress(runner: MirrorRunner, clock: Clock) -> None:
    """Write to standard error until it is cancelled."""
    while not runner.progress() or not runner.has_started:
        await clock.sleep_ms(LOOK_MS)
    say(f"copying {counted(len(runner.progress()), 'topic')}")
    while True:
        await _show_first_copy(runner, clock)
        say(following_text(runner.progress()))
        await _show_following(runner, clock)


async def _show_first_copy(runner: MirrorRunner, clock: Clock) -> None:
    meter, pauses = FirstCopyMeter(), Backoff(initial_ms=FIRST_LINE_MS, max_ms=LINE_MS)
    line_ms = clock.monotonic_ms() + pauses.next_ms()
    bar = ProgressBar(lambda: (meter.copied, meter.text()), 1, shows_times=False)
    with bar:
        while is_in_first_copy(topics := runner.progress()):
            now_ms = clock.monotonic_ms()
            meter.on_progress(topics, runner.copied_bytes, now_ms)
            bar.size = max(1, meter.total)
            if now_ms >= line_ms and not sys.stderr.isatty():
                say(f"first copy: {meter.text()}")
                line_ms = now_ms + pauses.next_ms()
            await clock.sleep_ms(LOOK_MS)


async def _show_following(runner: MirrorRunner, clock: Clock) -> None:
    """Print a status line now and then, until a new topic needs a first copy."""
    complete_ms = printed_ms = clock.monotonic_ms()
    while (now_ms := clock.monotonic_ms()) < complete_ms + NEW_TOPIC_MS:
        topics = runner.progress()
        if not is_in_first_copy(topics):
            complete_ms = now_ms
        if now_ms >= printed_ms + FOLLOWING_LINE_MS and not sys.stderr.isatty():
            say(following_text(topics))
            printed_ms = now_ms
        await clock.sleep_ms(NEW_TOPIC_MS // 3)
