"""Waits for a consumer's outputs: the records that were sent for its inputs, by producers on any event loop.

It has one timer and no task, and the event loop is woken once for all outputs that a batch settles. Producers stop
lingering for what is awaited. A long wait is logged with its cause.
"""

import asyncio
import logging
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from penstock.client import contexts
from penstock.client.errors import ClientClosedError
from penstock.client.producer.losses import CLOSED
from penstock.client.producer.outputs import OutputFailure, Outputs, ProducerHandle
from penstock.client.tasks import call_soon_on
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

LOOK_MS = 100
"""How long awaited records linger at most."""
WARN_AFTER_MS = 5_000
WARN_AGAIN_MS = 60_000
LAST_WAIT_MS = 5_000
"""How long a close, a stop or a rebalance waits for outputs. Their inputs then come again."""
_OUTPUT_TOPIC = "output_topic"
_blocked: list[asyncio.AbstractEventLoop | None] = []
_LOG = logging.getLogger("penstock.client")


@contextmanager
def blocking_own_loop() -> Iterator[None]:
    """Mark a blocking call that waits for outputs. It cannot wait for the producers of its caller's event loop."""
    _blocked.append(loop := asyncio._get_running_loop())  # noqa: SLF001 - asyncio exports it; None is no error here
    try:
        yield
    finally:
        _blocked.remove(loop)


def is_awaited(outputs: Outputs) -> bool:
    """Return whether some of these records have no result, and can get one while their input waits."""
    if outputs.producer.is_closed and outputs.pending > 0:  # it was given up, without its event loop
        outputs.pending = 0
        outputs.lose(ClientClosedError(Reason.NOT_SERVING, CLOSED))
    return outputs.pending > 0 and _can_deliver(outputs.producer)


def _can_deliver(producer: ProducerHandle) -> bool:
    loop = producer.loop
    return not (producer.is_closed or (_blocked and loop is not None and (loop in _blocked or not loop.is_running())))


def hindrance_of(outputs: Outputs) -> str:
    """Say which records are awaited, and why they wait."""
    text = f"records for topic {outputs.topic!r} at {','.join(outputs.producer.servers)} are not stored yet"
    with suppress(RuntimeError):  # the producer's thread is changing its streams
        if why := outputs.producer.hindrance():
            return f"{text} ({why})"
    return text


def output_failed(failure: OutputFailure, consequence: str) -> PenstockError:
    """Make the error with which a consumer raises the failure of an output. It has the class of that failure."""
    cause, topic = failure.error, failure.outputs.topic
    text = f"a record that was sent to {topic!r} has failed, {consequence}: {cause.message}"
    error = type(cause)(cause.reason, text, {**cause.metadata, _OUTPUT_TOPIC: topic})
    error.add_note("to go on without such a record, give its future a callback, or catch the error of flush()")
    error.__cause__ = cause
    return error


def is_output_failure(error: PenstockError) -> bool:
    """Return whether `output_failed` has made this error."""
    return _OUTPUT_TOPIC in error.metadata


class OutputWatcher[T]:
    """Passes items back when the outputs that they wait for have results. Made on the consumer's event loop."""

    def __init__(
        self,
        what_waits: str,
        on_due: Callable[[list[T]], None],
        now_ms: Callable[[], int],
        lock: threading.RLock | None = None,
    ) -> None:
        """`what_waits` begins the log line. `on_due` runs on the loop, under `lock`, with which threads may watch."""
        self._what_waits = what_waits
        self._on_due = on_due
        self._now_ms = now_ms
        self._lock = lock or threading.RLock()
        self._loop = asyncio.get_running_loop()
        self._context = contexts.fresh()
        self._items: dict[Outputs, T] = {}
        """The first item that waits for each outputs. The oldest is first."""
        self._further: dict[Outputs, list[T]] = {}
        self._alone = (self,)
        self._producers: dict[ProducerHandle, None] = {}
        self._settled: deque[Sequence[Outputs]] = deque()
        self._is_told = self._is_looking = False
        self._oldest: Outputs | None = None
        self._warn_ms = 0
        """When to log that `_oldest` is still awaited."""
        self._warned_ms = -WARN_AGAIN_MS

    def __bool__(self) -> bool:
        """Whether anything waits."""
        return bool(self._items)

    @property
    def items(self) -> list[T]:
        """What waits. The caller has the lock."""
        return [*self._items.values(), *(item for some in self._further.values() for item in some)]

    def watch(self, outputs: Outputs, item: T) -> None:
        """Pass the item to `on_due` when these outputs have their results. The caller has the lock."""
        if self._items.setdefault(outputs, item) is not item:
            self._further.setdefault(outputs, []).append(item)
            return
        self._producers[outputs.producer] = None
        outputs.watchers += self._alone  # which is this very tuple if it was empty
        if not outputs.pending:
            self.on_settled((outputs,))
        if not self._is_looking:
            self._is_looking = True
            call_soon_on(self._loop, self._look_later, self._context)

    def on_settled(self, settled: Sequence[Outputs]) -> None:
        """See Watcher."""
        self._settled.append(settled)
        if not self._is_told:
            self._is_told = True
            call_soon_on(self._loop, self._take_settled, self._context)

    def end_linger(self) -> None:
        """Have the producers send what is awaited at once. The caller has the lock."""
        for producer in self._producers if self._items else ():
            producer.end_linger_soon()

    def take_all(self) -> list[T]:
        """Stop waiting, and return the items. The caller has the lock."""
        items, self._items, self._further = self.items, {}, {}
        return items

    def _take_settled(self) -> None:
        self._is_told = False
        with self._lock:
            self._pass_on([one for _ in range(len(self._settled)) for one in self._settled.popleft()])

    def _pass_on(self, ended: Sequence[Outputs]) -> None:
        items = self._items
        due = [items.pop(outputs) for outputs in ended if outputs in items]
        if self._further:
            due += [item for outputs in ended for item in self._further.pop(outputs, ())]
        if due:
            self._on_due(due)

    def _look_later(self) -> None:
        self._loop.call_later(LOOK_MS / 1000, self._look)

    def _look(self) -> None:
        with self._lock:
            if not all(map(_can_deliver, self._producers)):
                self._pass_on([outputs for outputs in self._items if not is_awaited(outputs)])
                self._producers = dict.fromkeys(outputs.producer for outputs in self._items)
            self._is_looking = bool(self._items)
            if not self._items:
                self._producers, self._oldest = {}, None
                return
            self.end_linger()
            oldest = next(iter(self._items))
            self._look_later()
        self._warn_of(oldest, self._now_ms())

    def _warn_of(self, oldest: Outputs, now_ms: int) -> None:
        if oldest is not self._oldest:
            self._oldest, self._warn_ms = oldest, now_ms + WARN_AFTER_MS
        elif now_ms >= max(self._warn_ms, self._warned_ms + WARN_AGAIN_MS):
            self._warned_ms = now_ms
            text = "%s, because %s. If they are nobody's output, open their producer with holds_commits=False"
            _LOG.warning(text, self._what_waits, hindrance_of(oldest))
