"""What the apps of Celery in this process say and kombu does not pass on: schemes, limits and the names of queues.

A connection does not know its app, so an app is found by its URLs. A program that uses only kombu has none.
"""

import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from kombu.utils.url import url_to_parts

_worker_made = threading.Event()
"""Forked children inherit it."""


def _note_worker(**_: object) -> None:
    _worker_made.set()


with suppress(ImportError):  # a worker loads its transport before it sends this signal
    from celery.signals import worker_init

    worker_init.connect(_note_worker)


def is_worker() -> bool:
    """Return whether this process is a worker of Celery, or its child."""
    state = sys.modules.get("celery._state")
    return _worker_made.is_set() or (state is not None and state.get_current_worker_task() is not None)


def configured() -> list[Any]:
    """Return the apps that have loaded their settings."""
    state = sys.modules.get("celery._state")
    # The set's own iterator fails if another thread makes an app meanwhile.
    apps = [] if state is None else [reference() for reference in tuple(state._apps.data)]  # noqa: SLF001 - no other way
    return [app for app in apps if app is not None and app.configured]


def urls_of(app: Any) -> Iterator[Any]:
    """Yield the parts of an app's broker URLs."""
    for given in (app.conf.broker_write_url, app.conf.broker_read_url):
        for url in given.split(";") if isinstance(given, str) else given or ():
            with suppress(ValueError):  # kombu refuses it when it is used
                yield url_to_parts(url if "://" in url else f"//{url}")


def is_set(app: Any, setting: str) -> bool:
    """Return whether a program has set a setting, if only to its default."""
    keys = app.conf._to_keys(setting)  # noqa: SLF001 - its names with a namespace, and of earlier versions
    is_changed = bool(app.conf[setting] != sys.modules["celery.app.defaults"].DEFAULTS[setting])
    return is_changed or any(key in layer for layer in app.conf.maps[:-1] for key in keys)


def queues_of(app: Any) -> set[str]:
    """Return the queues that an app's settings and tasks name. A router that is a function may know more."""
    routes = app.conf.task_routes
    targets = list(routes.values()) if isinstance(routes, Mapping) else []
    named = [one.get("queue") if isinstance(one, Mapping) else one for one in targets]
    named += [getattr(task, "queue", None) for task in list(app.tasks.values())]
    return {name for name in [*app.amqp.queues, *named] if isinstance(name, str)}
