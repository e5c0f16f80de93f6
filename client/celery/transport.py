"""The class that kombu loads: it connects, and passes the messages of its channels to their consumers."""

import sys
import time
from typing import Any

from kombu.transport import TRANSPORT_ALIASES, virtual

from penstock import __version__
from penstock._listing import without_lazy_imports
from penstock.client import OutcomeUnknownError, UnavailableError
from penstock.client.celery import flower, tokens, worker
from penstock.client.celery.bell import Bell
from penstock.client.celery.broker import broker_for
from penstock.client.celery.channel import Channel
from penstock.client.celery.routes import KINDS
from penstock.client.celery.settings import DEFAULT_PORT, SCHEME, Settings, settings_of
lazy from penstock.client.celery import failures  # kombu may be used without Celery

__dir__ = without_lazy_imports(globals())

# When kombu goes on to the next of several URLs, it looks up the scheme, and no longer `broker_transport`.
# _penstock_kombu.py does the same, but a program that is bundled without its packages' metadata has no entry points.
TRANSPORT_ALIASES.setdefault(SCHEME, "penstock.client.celery:Transport")


class Transport(virtual.Transport):  # type: ignore[misc]  # kombu has no types
    """kombu's transport for URLs that begin with penstock://. `broker_transport` may name it, too.

    Connecting raises ValueError for settings that it refuses. kombu retries a call after UnavailableError and
    OutcomeUnknownError, and then raises its OperationalError. The client's other errors are raised as they are.
    """

    Channel = Channel
    default_port = DEFAULT_PORT
    driver_type = driver_name = SCHEME
    implements = virtual.Transport.implements.extend(asynchronous=True, exchange_type=KINDS)
    connection_errors = (*virtual.Transport.connection_errors, ConnectionError, UnavailableError, OutcomeUnknownError)
    recoverable_connection_errors = connection_errors
    settings: Settings
    """`establish_connection` sets it."""

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        self.bell = Bell()
        self._turn = 0
        """The index of the channel that is asked first for a message."""
        worker.adapt()
        if "celery.worker.consumer" in sys.modules:
            failures.connect()
        tokens.adapt()
        flower.adapt(client)

    def driver_version(self) -> str:
        """Return Penstock's version."""
        return __version__

    def establish_connection(self) -> Any:
        """Check that the cluster answers."""
        self.settings = settings_of(self.client)
        broker_for(self.settings).connect(self.settings.attempt_ms())
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        """Close the channels."""
        self.bell.unwatch()
        super().close_connection(connection)

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:  # noqa: ARG002 - it is this object
        """Pass one message to its consumer. Raises TimeoutError if none comes within `timeout` seconds."""
        until_s = None if timeout is None else time.monotonic() + timeout
        while True:
            self.bell.clear()
            if self._deliver_one():
                self.bell.ring()  # there may be more
                return
            if until_s is not None and time.monotonic() >= until_s:
                raise TimeoutError
            self.bell.wait(None if until_s is None else until_s - time.monotonic())

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:  # noqa: ARG002 - it is this object
        """Have the loop deliver the messages."""
        self.bell.watch(loop, self._on_rung)

    def unregister_from_event_loop(self, connection: Any, loop: Any) -> None:  # noqa: ARG002 - the bell knows its loop
        """Undo `register_with_event_loop`."""
        self.bell.unwatch()

    def _on_rung(self) -> None:
        """Deliver one message a turn of the loop: the pool `solo` runs it here, and acknowledges between turns."""
        if not self._deliver_one():
            self.bell.clear()
            if self._deliver_one():
                self.bell.ring()

    def _deliver_one(self) -> bool:
        channels = list(self.channels)
        for _ in channels:
            self._turn = (self._turn + 1) % len(channels)
            if channels[self._turn].deliver():
                return True
        return False
