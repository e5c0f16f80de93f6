"""What the transport adds to a worker of Celery, which has no settings for it."""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, wraps
from typing import Any

from kombu import matcher
lazy from celery import signals  # kombu may be used without Celery
lazy from celery.worker.pidbox import Pidbox

from penstock._listing import without_lazy_imports
from penstock.client.celery.broker import broker_for
from penstock.client.celery.channel import Channel
from penstock.client.celery.mailboxes import SENT_MS
from penstock.client.celery.revoked import is_for_pattern, revocations_in
from penstock.client.celery.settings import SCHEME
from penstock.client.celery.successors import note_next_step
lazy from penstock.client.celery import starts

__dir__ = without_lazy_imports(globals())


def adapt() -> None:
    """Adapt Celery's worker, if this process has loaded it. Each new transport calls this."""
    _allow_mingle_and_gossip()
    if "celery.worker" in sys.modules:  # before the pool forks
        signals.task_prerun.connect(note_next_step)
    if "celery.worker.consumer" in sys.modules:
        _hook()


@cache
def _hook() -> None:
    starts.install()
    Pidbox.on_message = _hearing_revocations(Pidbox.on_message)
    signals.worker_ready.connect(_read_revocations)


def _read_revocations(sender: Any, **_: Any) -> None:
    """Begin to read, so that the first task need not wait."""
    if (transport := sender.connection.transport).driver_type == SCHEME:
        broker_for(transport.settings).revocations.reader.look()


def _hearing_revocations(on_message: Callable[[Any, Any, Any], None]) -> Callable[[Any, Any, Any], None]:
    """Wrap the method that gets a worker's commands, after their serializer has accepted them."""

    @wraps(on_message)
    def hear(pidbox: Any, body: Any, message: Any) -> None:
        if isinstance(channel := getattr(message, "channel", None), Channel):
            exchange = pidbox.node.mailbox.exchange.name
            revocations = revocations_in(body, exchange, message.properties.get(SENT_MS, 0), pidbox.hostname)
            if revocations and _matches(body, pidbox.hostname):
                broker_for(channel.connection.settings).revocations.on_command(revocations, message.properties)
        on_message(pidbox, body, message)

    return hear


def _matches(command: Any, worker: str) -> bool:
    with suppress(Exception):  # Celery logs a wrong pattern
        return not is_for_pattern(command) or bool(matcher.match(worker, command["pattern"], command["matcher"]))
    return False


def _allow_mingle_and_gossip() -> None:
    """Add this transport to the lists of those with which a worker talks to the others. Celery has no setting for that.

    A worker makes its transport before it reads the lists.
    """
    if (steps := sys.modules.get("celery.worker.consumer")) is not None:
        for name in ("Mingle", "Gossip"):
            getattr(getattr(steps, name, None), "compatible_transports", set[str]()).add(SCHEME)
