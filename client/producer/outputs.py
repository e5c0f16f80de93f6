"""What was sent for an input, which is done only when that is stored (ADR 51).

`Outputs` stands for records that one sender has sent to one topic. It counts those without a result, and keeps their
failures. The module `senders` says who waits for them.

Outputs are numbered as they begin. To *seal* is to end all that have begun, so that later records get higher numbers.

Any thread may send, and a signal handler may interrupt it. So this module has no lock: it changes a count together with
what it stands for, with no call in between.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from types import NoneType
from typing import Any, NamedTuple, Protocol

from penstock.client.producer.futures import FailedFuture, is_asked, is_dropped
from penstock.client.tasks import call_soon_on
from penstock.protocol.errors import PenstockError


class _Numbers:
    """The numbers of the Outputs in this process."""

    def __init__(self) -> None:
        self.last = 0
        self.sealed = 0
        """Outputs up to this number take no more records."""


numbers = _Numbers()


def seal() -> int:
    """Return a number that separates the records sent so far from all later ones."""
    number = numbers.sealed = numbers.last
    return number


class ProducerHandle:
    """What consumers know of a producer, from one opening to its end. Any thread may read it."""

    def __init__(self, servers: Sequence[str] = (), *, holds_commits: bool = False, is_alone: bool = False) -> None:
        """`is_alone` says that the other clients of this process belong to other programs, as in a simulation."""
        self.servers = servers
        self.holds_commits = holds_commits
        self.is_alone = is_alone
        self.opener: object = None
        """The identity of the sender that has opened the producer."""
        self.loop: asyncio.AbstractEventLoop | None = None
        self.end_linger: Callable[[], None] = NoneType
        """Sends the batches that linger. Call it on `loop`."""
        self.hindrance: Callable[[], str] = str
        """Says why records wait, if that is known."""
        self.is_closed = False
        """Records that have no result by now will never get one."""
        self.output_topics: set[str] = set()
        """The topics that were seen to get other records than log lines."""

    def end_linger_soon(self) -> None:
        """Have the producer send the batches that linger."""
        if self.loop is not None:
            call_soon_on(self.loop, self.end_linger)

    def close(self) -> None:
        """Let go of the producer."""
        self.is_closed, self.end_linger, self.hindrance = True, NoneType, str


class Reader(Protocol):
    """A consumer with a group or a queue, as senders see it. Any thread may use it."""

    failed: dict[Outputs, None]
    """Its outputs that have failures."""
    is_group: bool

    @property
    def is_open(self) -> bool:
        """Whether it may still commit or settle."""

    def add_outputs(self, outputs: Outputs) -> None:
        """Note outputs that it may have to wait for. They may come twice."""


class Owner(Protocol):
    """A sender, as those who wait for its outputs see it."""

    readers: tuple[Reader, ...]
    """The consumers that it, or a sender that it descends from, has polled."""
    task: Callable[[], object]
    """Returns its task, or None for a thread."""

    @property
    def lineage(self) -> tuple[object, ...]:
        """The identities of the senders that it descends from, and then its own."""

    @property
    def call(self) -> object:
        """The call of a handler that it is, or None."""

    @property
    def is_helper(self) -> bool:
        """Whether it may work for any input."""


class Watcher(Protocol):
    """Waits for outputs."""

    def on_settled(self, settled: Sequence[Outputs]) -> None:
        """Note that all of these records have results. Called on the producer's event loop."""


class Outputs:
    """Records that one sender has sent to one topic. Their producer changes it, and consumers read it."""

    readers: tuple[Reader, ...] = ()
    failed_after = 0
    """The number of the last Outputs that had begun when `failure`, or a later one, came."""
    unseen: PenstockError | None = None
    """The first failure that the program has not seen, and has no future for."""
    futures: Sequence[FailedFuture] = ()
    """The failed futures that the program may still look at."""
    is_reported = False
    """A consumer has dealt with all failures, so the producer neither raises nor logs them."""
    withdrawn: PenstockError | None = None
    """The failure that the sender has got as an exception, for one of its inputs."""
    is_blamed = False
    """A job of a queue has used up an attempt for the failures."""
    input: Any = None
    """The job that waits for these outputs alone."""
    last_future: Callable[[], object] = NoneType
    """Returns the future of the last record of a blocking producer, if the program has kept it."""

    def __init__(self, sender: Owner, producer: ProducerHandle, topic: str) -> None:
        self.sender = sender
        self.producer = producer
        self.topic = topic
        self.number = numbers.last = numbers.last + 1
        self.pending = 0
        """How many batches and single records have some of them, and no result. A failure is noted before it falls."""
        self.watchers: tuple[Watcher, ...] = ()
        self.failure: PenstockError | None = None
        """The first failure of which no callback or waiting caller has heard at once."""

    @property
    def has_input(self) -> bool:
        """Whether a consumer may still judge an input by these records."""
        return not self.is_reported and bool(self.readers or self.sender.call)

    def enlist(self) -> None:
        """Tell the readers. A sender does so again after a seal, as they may have taken the outputs for finished."""
        for reader in self.readers:
            reader.add_outputs(self)

    def settle(self) -> None:
        """Note that a batch or a single record no longer waits."""
        self.pending -= 1
        if not self.pending:
            for watcher in self.watchers:
                watcher.on_settled((self,))

    def lose(self, error: PenstockError) -> None:
        """Note a failure that the program has no other way to see."""
        self.unseen = self.unseen or error
        self._note(error)

    def doubt(self, failed: FailedFuture) -> None:
        """Note a failure that the program may yet see in the record's future."""
        if not isinstance(self.futures, list):
            self.futures = []
        self.futures.append(failed)
        self._note(failed.error)

    def _note(self, error: PenstockError) -> None:
        # A copy: the traceback of an error that is raised would keep the frames of all who share it.
        self.failure = self.failure or type(error)(error.reason, error.message, error.metadata)
        for reader in self.readers:
            reader.failed[self] = None

    def hear(self) -> None:
        """Note that a flush or a close has raised the failures that the program had no other way to see."""
        self.unseen = None

    def report(self) -> None:
        """Note that a consumer deals with the failures. If the sender may work for somebody else, it hears them too."""
        self.is_reported = bool(self.sender.readers or self.sender.call)

    def withdraw(self) -> None:
        """Note that the sender itself gets the failures as an exception, so they concern nobody else."""
        self.withdrawn = self.failure
        readers, self.readers, self.failure, self.is_reported = self.readers, (), None, True
        for reader in readers:
            reader.failed.pop(self, None)


def settle_all(runs: Iterable[tuple[int, Outputs]]) -> None:
    """Call `settle` for the runs of a batch, but tell each watcher once."""
    watchers: tuple[Watcher, ...] = ()
    settled: list[Outputs] = []
    for _, outputs in runs:
        outputs.pending -= 1
        if outputs.watchers and not outputs.pending:
            if outputs.watchers is not watchers:
                _tell(watchers, settled)
                watchers, settled = outputs.watchers, []
            settled.append(outputs)
    _tell(watchers, settled)


def _tell(watchers: Iterable[Watcher], settled: Sequence[Outputs]) -> None:
    for watcher in watchers:
        watcher.on_settled(settled)


class OutputFailure(NamedTuple):
    """A failure that the program has not seen."""

    outputs: Outputs
    error: PenstockError
    is_kept: bool
    """The program has the record's future, and may yet look at it."""


def unseen_failures(candidates: Iterable[Outputs]) -> list[OutputFailure]:
    """Return one failure for each of these outputs that has any which the program has not seen."""
    futures = {one: list(one.futures) for one in candidates if one.failure is not None}
    seen = SeenErrors((failed, outputs) for outputs, some in futures.items() for failed in some)
    found = []
    for outputs, some in futures.items():
        unasked = [failed for failed in some if not seen.include(failed, outputs)]
        if (error := outputs.unseen) is not None:  # the producer sets it before it lets go of a future
            found.append(OutputFailure(outputs, error, is_kept=False))
        elif unasked:
            found.append(OutputFailure(outputs, unasked[0].error, is_kept=not any(map(is_dropped, unasked))))
    return found


class SeenErrors:
    """The errors that senders have found in futures. One that has seen an error may leave its other futures with it."""

    def __init__(self, futures: Iterable[tuple[FailedFuture, Outputs]]) -> None:
        self._seen = {self._key(failed, outputs) for failed, outputs in futures if is_asked(failed.future)}

    def include(self, failed: FailedFuture, outputs: Outputs) -> bool:
        """Return whether the sender of this record has seen its error."""
        return self._key(failed, outputs) in self._seen

    @staticmethod
    def _key(failed: FailedFuture, outputs: Outputs) -> tuple[object, ...]:
        return failed.error.message, *outputs.sender.lineage[-1:]
