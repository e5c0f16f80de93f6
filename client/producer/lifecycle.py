"""The life of a producer from one opening to its end: its states, and the one task that closes it.

Only the closing task flushes for a close, fails the records that are left, and ends the other tasks. Every way to end a
producer only gives that task a deadline:

| end | deadline |
| --- | --- |
| `close`, and the end of the block | its timeout. A further `close` sets none, and only waits |
| an exception in the block; the first `close` is cancelled or interrupted | also after SILENCE_S without an answer |
| `abandon`, and a second Ctrl-C | now |
| with a transactional id, `abandon` or an exception in the block | ABORT_AT_CLOSE_S for the abort of a transaction |
| the event loop or the process ends | what `exits` allows |

Invariants: a state is never entered twice, and a deadline never moves later. All progress is in the state, so a closing
task that is cancelled from outside is replaced by one that goes on. Only `give_up` and `disown` end a life without that
task, because it cannot run then.

An `occasion` is the text that says why the producer closed, in the log line about records that nobody waited for.
"""

import asyncio
import logging
import math
import os
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import NamedTuple

from penstock.client import exits, uwsgi
from penstock.client.errors import ClientClosedError
from penstock.client.network import forks
from penstock.client.network.session import ClientSession, other_loop
from penstock.client.producer.dispatcher import BatchDispatcher
from penstock.client.producer.losses import CLOSED
from penstock.client.producer.outputs import ProducerHandle
from penstock.client.producer.senders import closer_here
from penstock.client.producer.transaction import warn_of_abort
from penstock.client.producer.transaction_manager import TransactionManager
from penstock.client.schemas.serdes import RecordSerializer
from penstock.client.tasks import LoopShutdownTask, spawn
from penstock.protocol.reasons import Reason

ABORT_AT_CLOSE_S = 3.0
"""How long closing after an exception waits until the cluster knows that an open transaction is aborted."""
SILENCE_S, SILENCE_STEPS = 5.0, 10
"""After an exception, a close gives up when no leader has answered for so long. That outlasts the election after a
crash. It is counted in steps, because answers are not read while the program blocks the event loop."""
MAX_CANCELLATIONS = 10
"""When the closing task was cancelled from outside so often, the program insists, and the deadline is now. After twice
as many, the task may never get a turn, and the producer is given up."""
_LOG = logging.getLogger("penstock.client")


class State(Enum):
    """The state of a producer."""

    NEW = auto()
    OPEN = auto()
    DRAINING = auto()
    """It takes no more records, and waits for their results, or for the end of its last transaction."""
    ABORTING = auto()
    """It fails the records that are left, and ends its tasks and connections."""
    CLOSED = auto()


class Event(Enum):
    """What changes the state of a producer."""

    START = auto()
    CLOSE = auto()
    DRAINED = auto()
    DEADLINE = auto()
    ENDED = auto()
    LOOP_GONE = auto()
    """No task can run: the event loop has ended, is stuck, cancels each one, or belongs to the parent process."""


TRANSITIONS = {
    (State.NEW, Event.START): State.OPEN,
    (State.NEW, Event.CLOSE): State.CLOSED,
    (State.OPEN, Event.CLOSE): State.DRAINING,
    (State.DRAINING, Event.DRAINED): State.ABORTING,
    (State.DRAINING, Event.DEADLINE): State.ABORTING,
    (State.ABORTING, Event.ENDED): State.CLOSED,
    (State.NEW, Event.LOOP_GONE): State.CLOSED,
    (State.OPEN, Event.LOOP_GONE): State.CLOSED,
    (State.DRAINING, Event.LOOP_GONE): State.CLOSED,
    (State.ABORTING, Event.LOOP_GONE): State.CLOSED,
}
"""An event without a row has no effect."""


class Closing(NamedTuple):
    """A way to close a producer."""

    timeout_s: float | None
    """How long to flush. None: not at all."""
    occasion: str
    raises: bool = False
    """Raise the first failure that the program has no other way to see. Otherwise it is logged."""
    hurries: bool = False
    """Give up early if no leader answers."""

    @property
    def patience_s(self) -> float | None:
        """How long to wait for another close that is under way."""
        return SILENCE_S if self.hurries else self.timeout_s


def closed_error() -> ClientClosedError:
    """Make the error of a record that a closed producer has not sent."""
    return ClientClosedError(Reason.NOT_SERVING, CLOSED)


class ProducerLifecycle:
    """One life of a producer. Made in any thread, and used from the producer's event loop unless a method says more."""

    _session: ClientSession
    _dispatcher: BatchDispatcher
    _ended: asyncio.Future[None]
    """Done when the closing task has finished."""

    def __init__(self, refuse: Callable[[ClientClosedError], None], handle: ProducerHandle) -> None:
        """`refuse` makes the producer refuse further records with that error."""
        self.state = State.NEW
        self.transactions: TransactionManager | None = None
        """Set when the producer has taken over its transactional id."""
        self.serializer: RecordSerializer | None = None
        self.exit_hooks: exits.ProducerExitHooks | None = None
        """They stay registered until the producer has closed and warned of its losses."""
        self._refuse = refuse
        self._handle = handle
        self._occasion = ""
        self._deadline: asyncio.TimerHandle | None = None
        self._silence: asyncio.TimerHandle | None = None
        """The timer of the present step of SILENCE_S. None unless the close hurries."""
        self._closer: asyncio.Task[None] | None = None
        self._cancellations = 0
        self._has_caller = False
        """The call that began the close still waits. It then reports the losses, since it may raise one instead."""
        self._loop_end: LoopShutdownTask | None = None

    def start(self, session: ClientSession, dispatcher: BatchDispatcher) -> None:
        """Open the producer with these parts, which the close will end."""
        self._session, self._dispatcher, self._ended = session, dispatcher, session.loop.create_future()
        self._handle.loop, self._handle.hindrance = session.loop, dispatcher.hindrance
        self._handle.end_linger = dispatcher.flush_open
        self._on(Event.START)

    @property
    def is_closing(self) -> bool:
        """Whether the closing task has work to do."""
        return self.state in (State.DRAINING, State.ABORTING)

    @property
    def is_loop_ending(self) -> bool:
        """Whether the event loop shuts down, as at the end of asyncio.run."""
        return self._loop_end is not None and self._loop_end.has_come

    def _on(self, event: Event) -> bool:
        """Make the transition for this event. Return False if there is none."""
        if (state := TRANSITIONS.get((self.state, event))) is not None:
            self.state = state
        return state is not None

    # -- the ways to end

    async def close(self, closing: Closing) -> None:
        """Close, or wait for the close that is under way. A cancellation makes it hurry, and is raised afterwards."""
        timeout_s, occasion, raises, hurries = closing
        if self.state is not State.OPEN:
            if self.state is State.NEW:
                self.end_within(timeout_s, occasion)
            elif closing.patience_s is not None:
                await self.wait(closing.patience_s)
            return
        self._has_caller = True
        try:
            (self.hurry if hurries else self.end_within)(timeout_s, occasion)
            await self._wait_as_caller()
            if raises:
                self._raise_unobserved()
        finally:
            self._has_caller = False
            if not self.is_closing:
                self._report()

    async def wait(self, timeout_s: float | None = None) -> None:
        """Wait for the close that is under way in the running event loop, if there is one."""
        if self.is_closing and self._session.loop is asyncio.get_running_loop():
            await asyncio.wait([self._ended], timeout=timeout_s)

    def end_within(self, timeout_s: float | None, occasion: str) -> None:
        """Begin to close, or bring the deadline forward. With None, wait for no record."""
        if self._on(Event.CLOSE):
            self._begin(occasion, flushes=timeout_s is not None)
        if timeout_s is not None:
            self._set_deadline(timeout_s, f", and waited {timeout_s:g} s for the cluster" if timeout_s else "")
        elif self.transactions is not None:
            self._set_deadline(ABORT_AT_CLOSE_S, "")
        else:
            self._stop_draining("")

    def hurry(self, timeout_s: float | None, occasion: str) -> None:
        """Like `end_within`, but also give up when no leader has answered for SILENCE_S."""
        self.end_within(None if self.transactions is not None else timeout_s, occasion)
        if self._silence is None:
            self._await_answer(SILENCE_STEPS)

    def interrupt(self, occasion: str) -> None:
        """Close now, because the program insists."""
        if self._on(Event.CLOSE):
            self._begin(occasion, flushes=False)
        self._stop_draining(", and its wait for the cluster was interrupted")

    async def _wait_as_caller(self) -> None:
        try:
            await self.wait()
        except asyncio.CancelledError:
            while self.is_closing:
                if (loop_end := self._loop_end) is not None and loop_end.has_come and not loop_end.done():
                    self._end_for_loop(loop_end)  # the loop waits for that task, and that waits for the close
                    break
                self.hurry(math.inf, self._occasion)
                with suppress(asyncio.CancelledError):
                    await self.wait()
            raise

    def _end_for_loop(self, loop_end: LoopShutdownTask) -> None:
        if self._silence is None:
            self._occasion = exits.EXITING
            self.end_within(exits.EXIT_S, exits.EXITING)
        elif loop_end.is_interrupt:  # asyncio.run cancels at the first Ctrl-C, and ends its loop at the second
            self.interrupt(self._occasion)

    def _raise_unobserved(self) -> None:
        if (error := self._dispatcher.ledger.deliveries.losses.take_all(closer_here())) is not None:
            if error.message.endswith(CLOSED):  # that alone does not say why the record was not delivered before
                error.add_note(self._occasion)
            raise error

    def _await_answer(self, steps: int, since_ms: float = math.inf) -> None:
        if self.state is not State.DRAINING:
            return
        if self._dispatcher.answered_ms >= since_ms:
            steps = SILENCE_STEPS
        if steps:
            next_step = partial(self._await_answer, steps - 1, self._session.clock.monotonic_ms())
            self._silence = self._session.loop.call_later(SILENCE_S / SILENCE_STEPS, next_step)
        else:
            self._time_out(f", and no leader answered for {SILENCE_S:g} s")

    def _set_deadline(self, timeout_s: float, remark: str) -> None:
        if self.state is not State.DRAINING or timeout_s == math.inf:
            return
        at_s = self._session.loop.time() + timeout_s
        if self._deadline is None or at_s < self._deadline.when():
            self._cancel_deadline()
            self._deadline = self._session.loop.call_at(at_s, self._time_out, remark)

    def _cancel_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()

    def _time_out(self, remark: str) -> None:
        self._stop_draining("; ".join([remark, why]) if (why := self._dispatcher.hindrance()) else remark)

    def _stop_draining(self, remark: str) -> None:
        if self._on(Event.DEADLINE) and self._closer is not None:
            self._occasion += remark
            self._closer.cancel()

    # -- the closing task

    def _begin(self, occasion: str, *, flushes: bool) -> None:
        if self.state is State.CLOSED:  # it was never started
            self._release_exit()
            return
        self._occasion = occasion
        self._run_closer()
        if self.transactions is not None:
            self._warn_of_transaction(occasion)
        elif flushes:
            self._dispatcher.waiting_sends.take_all()
        # The records in a blocking producer's queue were accepted, and must still get in. It refuses others itself.
        if self.transactions is not None or not self._dispatcher.ledger.queued_records():
            self._refuse(closed_error())
        if self.transactions is not None:
            self.transactions.stop(closed_error())
            self._dispatcher.give_up(closed_error())

    def _run_closer(self) -> None:
        self._closer = spawn(self._close())
        self._closer.add_done_callback(self._closer_ended)

    def _closer_ended(self, closer: asyncio.Task[None]) -> None:
        """Replace a closing task that was cancelled, or in which a signal handler has raised."""
        if not closer.cancelled():
            closer.exception()  # else asyncio logs it
        if not self.is_closing:
            return
        self._cancellations += 1
        if self._cancellations >= MAX_CANCELLATIONS:
            self.interrupt(self._occasion)
        if self._cancellations < 2 * MAX_CANCELLATIONS:
            self._run_closer()
            return
        self._refuse(closed_error())
        self._dispatcher.give_up(closed_error())
        self.give_up(f"{self._occasion}, and all tasks were cancelled again and again", closed_error())
        self._cancel_deadline()
        self._ended.set_result(None)

    async def _close(self) -> None:
        steps = (State.DRAINING, self._drain, Event.DRAINED), (State.ABORTING, self._abort, Event.ENDED)
        for state, step, event in steps:
            if self.state is state:
                try:
                    await step()
                except Exception:  # noqa: BLE001 - the close must end all the same
                    _LOG.exception("a step of closing a producer has failed")
                self._on(event)
        if self._loop_end is not None:
            self._loop_end.cancel()  # it ends before the waiters go on
        self._ended.set_result(None)
        if not self._has_caller:
            self._report()

    async def _drain(self) -> None:
        if self.transactions is not None:
            await self.transactions.wait_for_end()
            return
        await self._dispatcher.ledger.entered()
        self._refuse(closed_error())
        await self._dispatcher.flush()
        await self._dispatcher.finish()

    async def _abort(self) -> None:
        """End everything. Each step may be repeated."""
        self._cancel_deadline()
        self._refuse(closed_error())
        self._session.restarts.close()
        if self.serializer is not None:
            await self.serializer.close()
        if self.transactions is not None:
            await self.transactions.close()
        await self._dispatcher.end(closed_error())
        await self._session.close()
        await self._dispatcher.ledger.entered()  # what was left in the queue is refused
        if self._dispatcher.ledger.deliveries.losses.has_futures:
            await asyncio.sleep(0)  # lets the tasks that await those futures get their errors

    def _report(self) -> None:
        self._dispatcher.ledger.deliveries.losses.warn(self._occasion)
        self._release_exit()

    def _release_exit(self) -> None:
        self._handle.close()
        if self.exit_hooks is not None:
            exits.closed(self.exit_hooks)

    def _warn_of_transaction(self, why: str) -> None:
        if self.transactions is not None and self.transactions.open is not None:
            warn_of_abort(self.transactions.open, self._dispatcher, why)

    # -- the end of the event loop or the process, and forks

    def watch_exit(self) -> None:
        """Close the producer when its event loop or its process ends."""
        self.hold(
            exits.ProducerExitHooks(
                self._session.loop,
                self.flush_at_exit,
                self.end_within,
                self._is_busy,
                self.give_up,
                self.disown,
            )
        )
        uwsgi.watch()
        self._watch_loop()

    def hold(self, exit_hooks: exits.ProducerExitHooks) -> None:
        """Register the hooks for the end of the process. Any thread may call it, before the close."""
        self.exit_hooks = exit_hooks
        exits.opened(exit_hooks)

    def _watch_loop(self) -> None:
        self._loop_end = LoopShutdownTask(self._end_with_loop, self._patience_s)
        self._dispatcher.waiting_sends.is_loop_ending = lambda: self.is_loop_ending
        self._session.restarts.watch(self._loop_end, self._watch_loop)

    async def _end_with_loop(self) -> None:
        was_open = self.state is State.OPEN
        self.end_within(exits.EXIT_S, "the producer's event loop ended")
        with suppress(asyncio.CancelledError):  # by the closing task, at its end
            await self.wait()
        if was_open:
            self._refuse(other_loop("producer", has_ended=True))

    def _patience_s(self) -> float:
        """Return how long a loop whose end was cut short should go on."""
        has_records = self.transactions is None and (self.is_closing or self._is_busy())
        return exits.EXIT_S + exits.CLOSING_S if has_records else 0.0

    def _is_busy(self) -> bool:
        has_transaction = self.transactions is not None and self.transactions.open is not None
        return has_transaction or self._dispatcher.unsettled_records() > 0

    async def flush_at_exit(self) -> None:
        """Wait for the results of the records so far, and warn of the failures that nobody has seen."""
        if self.state is State.OPEN and self.transactions is None:
            await self._dispatcher.flush()
        if self.state is State.OPEN:  # otherwise the close logs the warning, with its occasion
            self._dispatcher.ledger.deliveries.losses.warn()

    def drop_orphan(self) -> None:
        """Give up a producer whose event loop has ended. Raises ClientClosedError if it is open in another one."""
        if (self.state is State.OPEN or self.is_closing) and self._session.is_orphaned:
            self.give_up("its event loop ended while the producer was open")
        elif self.state is State.OPEN:
            self._dispatcher.check_loop()

    def give_up(self, why: str, refusal: ClientClosedError | None = None) -> None:
        """Stop a producer that was started, and warn of the lost records. It needs no event loop, and any thread."""
        self._stop_without_loop(refusal or other_loop("producer", has_ended=True))
        if self.transactions is None:
            self._dispatcher.ledger.deliveries.losses.warn(why, self._dispatcher.unsettled_records())
        else:
            self._warn_of_transaction(why)
        self._release_exit()

    def disown(self) -> None:
        """Stop in a forked child: the records and connections belong to the parent process."""
        forks.keep(self)
        self._stop_without_loop(forks.made_elsewhere("Producer", os.getppid()))

    def _stop_without_loop(self, refusal: ClientClosedError) -> None:
        was_started = self.state is not State.NEW
        self._handle.close()
        if self._on(Event.LOOP_GONE) and was_started:
            self._refuse(refusal)
            self._dispatcher.disown()
