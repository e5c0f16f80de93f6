"""Threads that run only when a world lets them, one at a time, up to their next use of a segment."""

import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Executor, Future
from typing import Any

from tests.simulation.store.volume import Ended


class Job:
    """A function on a thread of its own, which begins with the first `advance`."""

    def __init__(self, work: Callable[[], Any]) -> None:
        self.future: Future[Any] = Future()
        self.is_ended = False
        """Its process has ended."""
        self._work = work
        self._thread: threading.Thread | None = None
        self._runs, self._rests = threading.Lock(), threading.Lock()
        self._runs.acquire()
        self._rests.acquire()

    def advance(self) -> None:
        """Let it run until it pauses or is done."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._run_on_thread, daemon=True)
            self._thread.start()
        else:
            self._runs.release()
        self._rests.acquire()
        if self.future.done():
            self._thread.join()

    def finish(self) -> None:
        """Let it run to its end."""
        if self._thread is None:
            self._run()
        while not self.future.done():
            self.advance()

    def end(self) -> None:
        """Let it do nothing more."""
        self.is_ended = True
        if self._thread is not None:
            self.finish()

    def pause(self) -> None:
        """Wait for the next `advance`, if this is its thread."""
        if threading.current_thread() is self._thread:
            self._rests.release()
            self._runs.acquire()
            if self.is_ended:
                raise Ended

    def _run_on_thread(self) -> None:
        self._run()
        self._rests.release()

    def _run(self) -> None:
        try:
            self.future.set_result(self._work())
        except BaseException as error:  # noqa: BLE001  as an executor does: whoever takes the result gets it
            self.future.set_exception(error)


class Jobs(Executor):
    """The threads of one process."""

    def __init__(self) -> None:
        self._jobs: list[Job] = []

    @property
    def unfinished(self) -> list[Job]:
        self._jobs = [job for job in self._jobs if not job.future.done()]
        return list(self._jobs)

    def submit(self, work: Callable[..., Any], /, *arguments: Any, **options: Any) -> Future[Any]:
        self._jobs.append(Job(lambda: work(*arguments, **options)))
        return self._jobs[-1].future

    def wait(self, futures: Iterable[Future[Any]]) -> None:
        """As concurrent.futures.wait."""
        awaited = list(futures)
        for job in self.unfinished:
            if job.future in awaited:
                job.finish()

    def end(self) -> None:
        """The process has ended."""
        for job in self.unfinished:
            job.end()
        self._jobs = []

    def pausing(self, call: Callable[..., Any]) -> Callable[..., Any]:
        """Return `call` with a pause before and after it, for jobs."""

        def pause() -> None:
            for job in self.unfinished:
                job.pause()

        def paused(*arguments: Any, **options: Any) -> Any:
            pause()
            result = call(*arguments, **options)
            pause()
            return result

        return paused
