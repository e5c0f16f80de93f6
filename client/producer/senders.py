"""Knows who sends each record, and so whose commits and settlements wait for it (ADR 51).

A *sender* is a task, a thread, or one call of a handler. A ContextVar holds it, so the tasks that it starts descend
from it.

| the sender | who waits |
| --- | --- |
| a handler of process() | its record or job |
| has polled consumers, or descends from one that has | the groups among them, and the jobs that it settles |
| any other | each group of the process, and the jobs that it settles. For a helping thread, all running jobs |
| is in a log handler, or its producer has `holds_commits=False` | nobody |
"""

import asyncio
import copy
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cached_property, partial
from operator import attrgetter
from types import NoneType
from typing import Any

from penstock.client import green, log_relay
from penstock.client.network import forks
from penstock.client.producer.outputs import Outputs, Owner, ProducerHandle, Reader, numbers, seal
from penstock.client.tasks import is_called_by

MAX_ANCESTORS = 8
"""How many of the senders that it descends from a sender remembers. Tasks may start each other for ever."""
THREADS = sentinel("THREADS")
"""The ancestor of the threads that descend from no sender. Nothing shows for whom they work."""
POOLS = ("concurrent.futures", "multiprocessing.pool")
SERVERS = ("socketserver", "gunicorn", "gevent.pywsgi", "eventlet.wsgi", "grpc._server")
"""Their threads come from pools, or end with a request. But they work for that request, and for no job."""
_running_loop = asyncio._get_running_loop  # noqa: SLF001 - asyncio exports it; None is no error here


class Sender:
    """A task or a thread that sends, and the consumers that it works for."""

    task: Callable[[], object] = NoneType
    """Returns its task, or None for a thread."""
    is_shared = False
    """All tasks and threads that have its context are this sender."""
    call: HandlerCall | None = None
    """The call of a handler that it is."""
    input: Any = None
    """What the handler works on that it is, or that it descends from."""
    lineage: tuple[object, ...] = ()
    """The identities of the senders that it descends from, and then its own."""
    readers: tuple[Reader, ...] = ()
    """The consumers that it, or a sender that it descends from, has polled."""
    lists: tuple[list[Outputs], ...] = ()
    """Each of them gets all of its outputs."""
    latest: dict[str, Outputs]
    """Its latest outputs, by topic."""
    has_polled = False
    """It has polled a consumer itself."""
    has_settled = False
    """It has said that a job is done, so it answers for its outputs itself."""
    has_ended: Callable[[], bool] | None = None
    """For a thread or greenlet that descends from no sender, unless it belongs to a pool."""
    starter: Sender | None = None
    """Until it sends itself: the closest sender that it descends from and that has sent."""

    @property
    def identity(self) -> object:
        """What stays the same when the task or thread polls a further consumer."""
        return self.lineage[-1]

    @property
    def is_helper(self) -> bool:
        """Whether it may work for any input: it is a thread of a pool, or one that has ended, as before a `join`."""
        is_thread = self.lineage[0] is THREADS and not (self.has_settled or self.readers)
        return is_thread and (self.has_ended is None or self.has_ended())

    def outputs_for(self, producer: ProducerHandle, topic: str) -> Outputs:
        """Return the outputs to which its next record belongs. If they begin with it, tell those who must wait."""
        outputs = self.latest.get(topic)
        if outputs is not None and outputs.number > numbers.sealed and outputs.producer is producer:
            return outputs
        outputs, self.starter = Outputs(self, producer, topic), None
        readers = self._readers_for(producer) if self.readers or self.call is None else ()
        if producer.holds_commits and (readers or self.lists):
            if topic not in producer.output_topics:
                if log_relay.is_in_handler():
                    outputs.number = 0  # so it counts as sealed, and the next record is examined too
                    return outputs
                producer.output_topics.add(topic)
            for sent in self.lists:
                sent.append(outputs)
            if readers:
                outputs.readers = readers
                outputs.enlist()
        self.latest[topic] = outputs
        return outputs

    def _readers_for(self, producer: ProducerHandle) -> tuple[Reader, ...]:
        if self.readers == (*_readers,):  # the usual case
            return self.readers
        own = [one for one in self.readers if one.is_open]
        others = () if producer.is_alone else _readers
        return *own, *(one for one in others if one not in own and not (own and one.is_group) and one.is_open)

    def has_sent_with(self, producer: ProducerHandle) -> bool:
        """Return whether it has sent a record with this producer."""
        return any(one.producer is producer for one in list(self.latest.values()))

    def works_for(self, other: Owner) -> bool:
        """Return whether the other's records may be outputs of this sender's inputs."""
        readers = [one for one in other.readers if one.is_open]
        return any(one in self.readers for one in readers) or not (readers or other.call)

    def answers_for(self, outputs: Outputs) -> bool:
        """Return whether the failures of these outputs count as seen when this sender's flush or close raises them.

        A task that only flushes for all, or a request that has sent nothing, knows nothing of their inputs.
        """
        lineage, identity = outputs.sender.lineage, self.identity
        if lineage[-1:] == (identity,) and outputs.sender.readers and not self.readers:
            return False  # this is the copy that a task has inherited from before the first poll
        if lineage[-1:] == (identity,) or (identity in lineage and identity is not outputs.producer.opener):
            return True
        return self.has_polled and any(one in outputs.readers for one in self.readers)

    def checks_its_own(self, outputs: Outputs) -> bool:
        """Return whether a thread has gone on to other work since these outputs failed, and checks that by itself.

        A server's thread takes one request after the other, and nothing shows where one ends. But a request that keeps
        the future of its record, for another topic, relies on no flush to hear of failures.
        """
        newest = max(self.latest.values(), key=attrgetter("number"), default=outputs)
        is_other_work = newest.number > outputs.failed_after and newest.topic != outputs.topic
        polls = any(one.is_open for one in self.readers)
        return is_other_work and self.task is NoneType and not polls and newest.last_future() is not None

    def changed(self) -> Sender:
        """Return a copy with the same identity. The tasks that it has started so far keep the original."""
        changed = copy.copy(self)
        changed.latest = dict(self.latest)
        seal()
        return changed


class HandlerCall(Sender, Outputs):
    """One call of a handler of process(), with the tasks that it starts.

    Most send to one topic or to none, and their cost counts. So the call is its own first outputs.
    """

    task = object
    number = 0

    def __init__(self, input: Any) -> None:  # noqa: A002 - the field's word
        self.input = input
        self.is_shared = True
        """It is False once the handler has ended. The tasks that it has left behind are senders of their own then."""
        self.producer = _NO_PRODUCER
        self.topic = ""
        self.pending = 0
        self.watchers = ()
        self.failure = None
        self.further: list[Outputs] | None = None
        """Its other outputs."""

    @property
    def sender(self) -> Sender:  # type: ignore[override]  # an attribute would make a cycle
        """See Outputs."""
        return self

    @property
    def call(self) -> HandlerCall:  # type: ignore[override]  # as above
        """See Sender."""
        return self

    @property
    def lineage(self) -> tuple[object, ...]:  # type: ignore[override]  # as above
        """See Sender."""
        return (self,)

    @property
    def latest(self) -> dict[str, Outputs]:  # type: ignore[override]  # as above
        """See Sender."""
        return {one.topic: one for one in self.outputs} | self._others.latest

    @property
    def outputs(self) -> list[Outputs]:
        """All of its outputs so far."""
        return [*(() if self.producer is _NO_PRODUCER else (self,)), *(self.further or ())]

    @cached_property
    def _others(self) -> Sender:
        """The sender of all but its first outputs."""
        others, self.further = Sender(), []
        others.is_shared, others.call, others.input, others.lineage = True, self, self.input, (self,)
        others.lists, others.latest = (self.further,), {}
        return others

    def outputs_for(self, producer: ProducerHandle, topic: str) -> Outputs:
        """See Sender."""
        if self.producer is producer and self.topic == topic:
            return self
        return self._others.outputs_for(producer, topic)

    def changed(self) -> Sender:
        """See Sender."""
        return self._others.changed()


_NO_PRODUCER = ProducerHandle()
current: ContextVar[Sender | None] = ContextVar("sender", default=None)
_readers: list[Reader] = []
forks.in_child(_readers.clear)
ended_well = weakref.WeakSet[Reader]()
"""The groups whose loop has returned, or is closing them. So it has gone on after the failures that it has seen."""


def input_of_caller() -> object:
    """Return what the handler works on that calls this, itself or through something that has inherited its context."""
    sender = current.get()
    return None if sender is None else sender.input


def sender_here() -> Sender:
    """Return the sender that the caller is."""
    sender, loop = current.get(), _running_loop()
    task = None if loop is None else asyncio.current_task(loop)
    if sender is None or not (sender.is_shared or sender.task() is task):
        current.set(sender := _new_sender(sender, task))
    return sender


def flusher_here() -> Sender:
    """Return the sender whose failures the caller's flush raises. A request may have a thread make that blocking call.

    If it descends from a poll, nothing shows whether the polling task has started the thread, or another one.
    """
    sender = sender_here()
    return sender.starter if sender.starter and sender.task is NoneType and not sender.readers else sender


def closer_here() -> Sender | None:
    """Return the sender that closes a producer, if it is known. A blocking close runs in a copy of its context."""
    sender = current.get()
    is_caller = sender is not None and (sender.is_shared or sender.task() in (None, asyncio.current_task()))
    return sender if is_caller else None


def note_close(reader: Reader) -> None:
    """Note that the caller closes this reader. That ends its loop well if the caller is that loop."""
    sender, main = current.get(), threading.main_thread()
    has_crashed = hasattr(sys, "last_exc") and not main.is_alive()  # atexit runs after an uncaught exception too
    if sender is not None and reader in sender.readers and sender is sender_here() and not has_crashed:
        ended_well.add(reader)


def _note_end(reader: Reader, task: asyncio.Future[object]) -> None:
    if reader.failed and not task.cancelled() and task.exception() is None:
        ended_well.add(reader)


def outputs_here(producer: ProducerHandle, topic: str) -> Outputs:
    """Return the outputs to which the caller's next record belongs."""
    sender = current.get()
    if type(sender) is HandlerCall and sender.producer is _NO_PRODUCER and sender.is_shared:  # noqa: SIM102 - two cases
        if topic in producer.output_topics:
            sender.producer, sender.topic = producer, topic
            return sender
    if sender is None or not (
        sender.is_shared or sender.task() is ((loop := _running_loop()) and asyncio.current_task(loop))
    ):  # as in `sender_here`, without the cost of its call
        sender = sender_here()
    return sender.outputs_for(producer, topic)


def _new_sender(parent: Sender | None, task: asyncio.Task[object] | None) -> Sender:
    sender = Sender()
    sender.latest = {}
    ancestors: tuple[object, ...] = ()
    if parent is not None:
        sender.input, sender.starter = parent.input, _starter_of(parent)
    if parent is not None and parent.call is None:
        sender.readers, sender.lists, ancestors = parent.readers, parent.lists, parent.lineage
    if task is None:
        if parent is None and (has_ended := _end_of_caller()) is not None and not is_called_by(*SERVERS):
            ancestors, sender.has_ended = (THREADS,), None if is_called_by(*POOLS) else has_ended
        sender.lineage = (*ancestors[-MAX_ANCESTORS:], object())
        return sender
    ancestors += tuple(one for one in _awaiting(task) if one not in ancestors)
    sender.task = _identity_of(task)
    sender.lineage = (*ancestors[-MAX_ANCESTORS:], sender.task)
    return sender


def _starter_of(parent: Sender) -> Sender | None:
    return parent if parent.call is None and parent.latest else parent.starter


def _end_of_caller() -> Callable[[], bool] | None:
    """Return a function that says whether the calling thread or greenlet has ended. None for the main one."""
    if green.library() is not None and (greenlet := sys.modules["greenlet"].getcurrent()).parent is not None:
        kept = weakref.ref(greenlet)
        return lambda: getattr(kept(), "dead", True)
    thread = threading.current_thread()
    return None if thread is threading.main_thread() else lambda: not thread.is_alive()


def _awaiting(task: asyncio.Task[object]) -> list[object]:
    """Return the identities of the tasks that wait for this one. They may flush or settle before they have sent."""
    found: list[object] = []
    with suppress(RecursionError):
        graph = asyncio.capture_call_graph(task, limit=0)
        while graph is not None and graph.awaited_by:
            graph = graph.awaited_by[0]
            found.insert(0, _identity_of(graph.future))
    return found


def _identity_of(task: object) -> Callable[[], object]:
    identity = weakref.ref(task)  # there is only one such reference to a task
    hash(identity)  # so that it is still hashable when the task is gone
    return identity


def opened(reader: Reader) -> None:
    """Let a reader hear of the outputs of all senders from now on, until it is no longer open."""
    for one in [one for one in _readers if not one.is_open]:
        closed(one)
    _readers.append(reader)
    seal()


def closed(reader: Reader) -> None:
    """Forget a reader."""
    if reader in _readers:
        _readers.remove(reader)


def work_for(reader: Reader) -> None:
    """Note that the caller polls this reader. What it sends from now on may be an output of that reader's inputs."""
    if (sender := current.get()) is None or reader not in sender.readers:
        sender = sender_here().changed()
        sender.readers, sender.has_polled = (*(one for one in sender.readers if one.is_open), reader), True
        current.set(sender)
        if reader.is_group:
            ended_well.discard(reader)
            if isinstance(task := sender.task(), asyncio.Task):
                task.add_done_callback(partial(_note_end, reader))


@contextmanager
def flushing(sender: Sender, producer: ProducerHandle) -> Iterator[None]:
    """Keep the sender's outputs pending during its flush, so that no commit takes a failure for unseen before that."""
    seal()  # a failure of later records then stops no commit of the inputs so far
    own = [one for one in list(sender.latest.values()) if one.producer is producer and one.pending and one.readers]
    for outputs in own:
        outputs.pending += 1
    try:
        yield
    finally:
        for outputs in own:
            outputs.settle()


@contextmanager
def collecting() -> Iterator[list[Outputs]]:
    """Yield a list that gets the outputs of the block, and of the tasks that it starts."""
    outer = sender_here()
    inner = outer.changed()
    inner.is_shared, inner.lists = True, (*inner.lists, [])
    current.set(inner)
    try:
        yield inner.lists[-1]
    finally:
        inner.is_shared, inner.lists = False, outer.lists
        current.set(outer)
        seal()
