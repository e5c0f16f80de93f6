"""Keeps the failures of a producer's records that the program has not seen, for `flush`, `close` and the log.

A failure counts as seen if a callback got it, if the program has looked at the record's future, if `flush` or `close`
has raised it, or if a consumer has dealt with it. Each other failed record is counted in exactly one logged error: when
the producer closes, or after WARN_AFTER_S.

`close` raises the failures of records without a callback or future. A future that the program has dropped without a
look counts as none. `flush` raises those that belong to its caller: see `UnreportedFailures.take`.
"""

import asyncio
import logging
from contextvars import copy_context

from penstock.client import log_relay
from penstock.client.errors import is_unknown
from penstock.client.producer.futures import FailedFuture, is_asked, is_dropped, silence
from penstock.client.producer.outputs import Outputs, ProducerHandle, SeenErrors, numbers
from penstock.client.producer.senders import Sender
from penstock.protocol.errors import PenstockError
from penstock.protocol.wording import counted

WARN_AFTER_S = 10.0
"""How long the application has to look at a failure. So an outage gives a warning at most this often."""
MAX_FUTURES = 100_000
"""The most failed futures that are kept. Beyond that, those not yet checked by the application count as ignored."""
MAX_LOSSES = 1_000
"""For how many Outputs the sender is remembered after their failures were logged. Older ones are left to `close`."""
CLOSED = "the producer is closed"


class _FailedRecordCount:
    """A number of failed records."""

    def __init__(self) -> None:
        self.records = 0
        self.unknown = 0
        """How many of them may have been appended."""
        self.cause: PenstockError | None = None
        """The first error that says more than that the producer is closed."""

    def add(self, error: PenstockError) -> None:
        self.records += 1
        self.unknown += is_unknown(error)
        if self.cause is None and not error.message.endswith(CLOSED):
            self.cause = error


class _Loss:
    """The failed records of one Outputs that have no future or callback."""

    def __init__(self, error: PenstockError) -> None:
        self.error = error
        self.records = 0
        self.unlogged = _FailedRecordCount()
        self.is_raised = False
        """Another flush than their sender's has raised the error. Their sender's still raises it."""


class UnreportedFailures:
    """A producer's failures that the program has not seen. Used from one event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        """The context in which the producer was opened. A loss is not logged in that of one sender."""
        self._nobody = Outputs(Sender(), ProducerHandle(), "")
        """Stands for the outputs of the records whose sender is not known."""
        self._losses: dict[Outputs, _Loss] = {}
        self._unasked = _FailedRecordCount()
        """The failed records whose futures are not kept any more."""
        self._futures: list[tuple[FailedFuture, Outputs]] = []
        """The failed futures that the application keeps or follows."""
        self._doubtful: list[tuple[FailedFuture, Outputs]] = []
        """The failed futures that it may have dropped. The next flush or warning decides that."""
        self._timer: asyncio.TimerHandle | None = None

    @property
    def has_futures(self) -> bool:
        """Whether futures have failed since the last warning."""
        return bool(self._futures or self._doubtful)

    def add(self, error: PenstockError, outputs: Outputs | None) -> None:
        """Note the failure of a record that has no future or callback."""
        outputs = outputs or self._nobody
        outputs.failed_after = numbers.last
        self._lose(error, outputs)
        self._warn_later()

    def watch(self, failed: FailedFuture, outputs: Outputs | None) -> None:
        """Note the failure of a record that has a future."""
        if len(self._futures) + len(self._doubtful) >= MAX_FUTURES:
            self._count_futures()
        outputs = outputs or self._nobody
        if failed.is_followed:
            self._futures.append((failed, outputs))
        else:
            self._doubtful.append((failed, outputs))
            outputs.failed_after = numbers.last
            outputs.doubt(failed)
        self._warn_later()

    def take(self, flusher: Sender, producer: ProducerHandle) -> PenstockError | None:
        """Return the first failure that a flush by this sender raises. The caller raises it.

        A sender gets the failures of its own records, and of the tasks that it has started. One that has sent nothing
        gets those of the sender that has started it. If that has sent nothing either, or has opened the producer, the
        flush is for others too, unless they work for another consumer.
        """
        if not (losses := self._unreported()):
            return None
        served = flusher.starter or flusher
        for_all = served.identity is producer.opener or not served.has_sent_with(producer)

        def is_due(outputs: Outputs, loss: _Loss) -> bool:
            lineage = outputs.sender.lineage
            if lineage[-1:] == (flusher.identity,):
                return not flusher.checks_its_own(outputs)
            is_served = served.identity in lineage or flusher.identity in lineage
            return not loss.is_raised and (is_served or (for_all and flusher.works_for(outputs.sender)))

        return self._raise([outputs for outputs, loss in losses.items() if is_due(outputs, loss)], flusher)

    def take_all(self, closer: Sender | None) -> PenstockError | None:
        """Like `take`, for a close. It raises all that nobody has raised."""
        return self._raise([outputs for outputs, loss in self._unreported().items() if not loss.is_raised], closer)

    def _unreported(self) -> dict[Outputs, _Loss]:
        self._find_dropped()
        if self._losses:
            self._losses = {outputs: loss for outputs, loss in self._losses.items() if not outputs.is_reported}
        return self._losses

    def _raise(self, due: list[Outputs], caller: Sender | None) -> PenstockError | None:
        taken = [self._losses[outputs] for outputs in due]
        for outputs, loss in zip(due, taken, strict=True):
            loss.is_raised, loss.unlogged = True, _FailedRecordCount()
            if caller is not None and caller.answers_for(outputs):
                outputs.hear()
            if caller is None or outputs.sender.lineage[-1:] in ((), (caller.identity,)):
                del self._losses[outputs]
        if (records := sum(loss.records for loss in taken)) > 1:
            taken[0].error.add_note(f"{records} records failed since the last flush, this is the first error")
        return taken[0].error if taken else None

    def warn(self, occasion: str = "", unsettled: int = 0) -> None:
        """Log one error if there is anything to report. `unsettled` counts records that will never get a result."""
        if self._timer is not None:
            self._timer.cancel()
        self._count_futures()
        self._forget_senders()
        counts = [*(loss.unlogged for one, loss in self._losses.items() if not one.is_reported), self._unasked]
        self._unasked, self._timer = _FailedRecordCount(), None
        for loss in self._losses.values():
            loss.unlogged = _FailedRecordCount()
        records = unsettled + sum(count.records for count in counts)
        unknown = sum(count.unknown for count in counts)
        if not records:
            return
        cause = next((count.cause.message for count in counts if count.cause is not None), "")
        why = "; ".join(filter(None, (occasion, cause))) or CLOSED
        maybe = f" ({'some' if unsettled else unknown} may be in the log)" if unknown or unsettled else ""
        given_up = counted(records, "record", commas=False)
        self._context.copy().run(warn, f"a producer gave up {given_up} that nobody waited for{maybe}: {why}")

    def _forget_senders(self) -> None:
        logged = [one for one, loss in self._losses.items() if not loss.unlogged.records and one is not self._nobody]
        for outputs in logged[:-MAX_LOSSES]:
            loss = self._losses.pop(outputs)
            if not (loss.is_raised or outputs.is_reported):
                self._loss_of(self._nobody, loss.error).records += loss.records

    def _warn_later(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(WARN_AFTER_S, self.warn)

    def _loss_of(self, outputs: Outputs, error: PenstockError) -> _Loss:
        if (loss := self._losses.get(outputs)) is None or loss.is_raised:
            loss = self._losses[outputs] = _Loss(error)
        return loss

    def _lose(self, error: PenstockError, outputs: Outputs) -> None:
        outputs.lose(error)
        loss = self._loss_of(outputs, error)
        loss.records += 1
        loss.unlogged.add(error)

    def _find_dropped(self) -> None:
        doubtful, self._doubtful = self._doubtful, []
        seen, dropped = SeenErrors(doubtful), dict[Outputs, set[FailedFuture]]()
        for failed, outputs in doubtful:
            if seen.include(failed, outputs) or not is_dropped(failed):
                self._futures.append((failed, outputs))
            else:
                self._lose(failed.error, outputs)
                dropped.setdefault(outputs, set()).add(failed)
        for outputs, some in dropped.items():
            outputs.futures = [failed for failed in outputs.futures if failed not in some]
            for failed in some:
                silence(failed.future)  # last, as it then looks as if the program had asked

    def _count_futures(self) -> None:
        """Stop waiting for the program to look at the futures. An input that waits for one still lets it look."""
        self._find_dropped()
        futures, self._futures = self._futures, []
        seen = SeenErrors(futures)
        for failed, outputs in futures:
            if not (is_asked(failed.future) or outputs.is_reported):
                self._unasked.add(failed.error)
        over = {
            failed
            for failed, outputs in futures
            if failed.is_followed or seen.include(failed, outputs) or not outputs.has_input
        }
        for outputs in {outputs for _, outputs in futures}:
            outputs.futures = [failed for failed in outputs.futures if failed not in over]
        for failed in over:
            silence(failed.future)  # last, as it then looks as if the program had asked


def warn(text: str) -> None:
    """Log a loss as an error. The logger is made only now: logging.config disables those that exist when it runs."""
    log_relay.watched(logging.getLogger("penstock.client")).error("%s", text)
