"""The readers of a channel's queues. They share one client, so that a further queue costs no connection or metadata.

They also share one `Separation`, which lets suspects run alone. Only the client's event loop uses it.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine, Sized
from contextlib import suppress
from operator import attrgetter
from typing import Any, ClassVar

from penstock.client import ClientClosedError, PenstockError, blocking
from penstock.client.blocking.base import soon
from penstock.client.blocking.loop_thread import unlocked
from penstock.client.celery.cluster import Cluster
from penstock.client.celery.log import LOG
from penstock.client.consumer.queue.options import QueueConfig
from penstock.client.consumer.queue.reader import QueueReader
from penstock.client.consumer.queue.suspects import Separation
from penstock.client.consumer.queue.wording import Wording
from penstock.client.tasks import call_on, end_tasks, spawn
from penstock.protocol.reasons import Reason
from penstock.v1 import cluster_service_pb2 as pb

REFRESH_MS = 5_000
"""How often the client asks which nodes are fenced, in case it is watching one that is frozen."""
PROBE_S = 0.5
"""How often a worker that stops asks whether any node is there."""
SILENT_S = 3.0
"""It gives up its acks when none has answered for this long."""
_CAUSE = (
    "This worker could not renew the lease, because the cluster did not answer or the process stood still. If a task "
    "blocks the process, use the pool prefork, or raise lease_ms in broker_transport_options"
)
_RETRY = "`penstock queue retry %(queue)s` runs the dead letters again"
WORDING = Wording(
    over=f"the lease of a task has run out, so another worker may run it: %(jobs)s. {_CAUSE}",
    last_over=f"the last lease of a task has run out, so it may become a dead letter: %(jobs)s. {_CAUSE}. {_RETRY}",
    lost="the lease of a task has ended, so another worker may run it: %(jobs)s",
    last_lost=f"the last lease of a task has ended, so it may be a dead letter: %(jobs)s. {_RETRY}",
    given_up=f"a task becomes a dead letter: %(jobs)s: %(why)s. {_RETRY}",
    used_up=f"a task becomes a dead letter after its last attempt: %(jobs)s: %(why)s. {_RETRY}",
    unsettled="some acks of queue %(queue)r are not confirmed, so their tasks may run again: %(why)s",
)
_METADATA = attrgetter("cluster.GetMetadata")
_NO_TOPIC = pb.GetMetadataRequest(topics=pb.TopicSelection(names=("",)))


class Readers:
    """The queue readers of one channel. Threads may share it. After `close`, its calls raise ClientClosedError."""

    active_tasks: ClassVar[Sized] = ()
    """The tasks that a worker of Celery runs. With early acks, they hold no leases."""

    def __init__(self, cluster: Cluster) -> None:
        self._consumer: blocking.Consumer[bytes, bytes] = cluster.consumer()
        runtime = self._consumer._runtime  # noqa: SLF001 - programs have no need of this
        self._session, self._config = runtime.session, runtime.settings.config
        self._separation = Separation(lambda: len(self.active_tasks))
        self._readers: list[QueueReader] = []
        self._live: tuple[str, ...] = ()
        """The addresses of the nodes that were not fenced at the last look."""
        self._has_stopped = False
        self.run(soon(self._prepare))

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the readers' event loop, and return its result."""
        return self._consumer._run(work)  # noqa: SLF001 - as above

    def run_asleep[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Like `run`, but the caller does not wake up meanwhile for signal handlers. So it is not the main thread."""
        if (thread := self._consumer._thread) is None:  # noqa: SLF001 - as above
            return self.run(work)
        future, ended = thread.submit(work), threading.Event()
        future.add_done_callback(lambda _: ended.set())
        with unlocked():
            ended.wait()
        if future.cancelled():
            raise _closed()
        return future.result()

    def call_soon(self, act: Callable[[], None]) -> None:
        """Call a function on the readers' event loop, without waiting for it."""
        call_on(self._session.loop, act)

    def open(self, config: QueueConfig) -> QueueReader:
        """Return a new reader."""
        return self.run(self._open(config))

    def drop(self, reader: QueueReader) -> None:
        """Send a reader's settlements, and close it. Its unsettled jobs become suspects."""
        self.run(self._drop(reader))

    def stop_polling(self) -> None:
        """End all polls, also later ones."""
        self.call_soon(self._stop_polling)

    def close(self, give_up_s: float | None) -> None:
        """Send all settlements, and close the client. Unsettled jobs become suspects.

        From the monotonic time `give_up_s` on, it waits only while some node answers.
        """
        try:
            self.run(self._close(give_up_s))
        finally:
            self._consumer.close()

    # -- on the event loop

    def _prepare(self) -> None:
        self._session.connections.needs_each_node = False  # any node forwards a worker's calls
        self._session.metadata.refresh_interval_ms = REFRESH_MS
        self._session.metadata.listeners.append(self._on_metadata)

    def _on_metadata(self, _: object) -> None:
        before, self._live = self._live, self._session.metadata.catalog.live
        if fenced := set(before) - set(self._live):
            for reader in self._readers:
                reader.on_fenced(fenced)

    async def _open(self, config: QueueConfig) -> QueueReader:
        if self._has_stopped:
            raise _closed()
        reader = QueueReader(config, self._config, self._session, None)
        reader.wording = WORDING
        reader.share(self._separation)
        self._readers.append(reader)
        return reader

    def _stop_polling(self) -> None:
        self._has_stopped = True
        for reader in self._readers:
            reader.stop_polling()

    async def _drop(self, reader: QueueReader) -> None:
        if reader in self._readers:
            self._readers.remove(reader)
            try:
                await reader.finish()
            finally:
                await reader.close()

    async def _close(self, give_up_s: float | None) -> None:
        self._stop_polling()
        readers = self._readers.copy()
        closing = spawn(self._drop_all(readers))
        tasks = [closing] if give_up_s is None else [closing, spawn(self._await_outage(give_up_s))]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for reader in readers if not closing.done() else ():
                if reader.core.held:
                    LOG.warning(WORDING.unsettled, {"queue": reader.config.queue, "why": "no node answers"})
        finally:
            await end_tasks(tasks)

    async def _drop_all(self, readers: list[QueueReader]) -> None:
        await asyncio.gather(*map(self._drop, readers))

    async def _await_outage(self, earliest_s: float) -> None:
        """Return when no node has answered for SILENT_S, but not before this time."""
        loop = self._session.loop
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as silence, asyncio.TaskGroup() as probes:

                def put_off() -> None:
                    if not silence.expired():
                        silence.reschedule(loop.time() + max(SILENT_S, earliest_s - time.monotonic()))

                put_off()
                for address in self._session.metadata.addresses():
                    probes.create_task(self._probe(address, put_off))

    async def _probe(self, address: str, on_answer: Callable[[], None]) -> None:
        while True:
            with suppress(PenstockError):
                await self._session.caller.once(_METADATA, _NO_TOPIC, pb.GetMetadataResponse, address, REFRESH_MS)
                on_answer()
            await asyncio.sleep(PROBE_S)


def _closed() -> ClientClosedError:
    return ClientClosedError(Reason.NOT_SERVING, "the channel is closed")
