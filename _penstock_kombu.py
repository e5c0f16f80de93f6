"""Tells kombu, and so Celery, which class is the transport for penstock:// URLs. See docs/celery.md.

kombu has no entry point for transports, so this module is one for serializers. Every program that uses kombu imports
it, whatever its broker, and fails if that fails. So it imports `penstock`, which a folder of that name can hide, only
for an app of Celery that has such a URL.

It does that when the app is finalized, and not in its first send: Airflow sends from new processes, and gives each send
a second.
"""

import sys
from contextlib import suppress
from typing import Any

from kombu.transport import TRANSPORT_ALIASES, get_transport_cls

TRANSPORT_ALIASES.setdefault("penstock", "penstock.client.celery:Transport")

NO_SERIALIZER = (None, None, "application/x-yaml")
"""No encoder, no decoder, and the content type that kombu has for `yaml`: registering that name changes nothing."""


def _load_transport(sender: Any, **_: object) -> None:
    with suppress(Exception):  # the first send raises it
        urls = sender.conf.broker_write_url
        if (urls if isinstance(urls, str) else urls[0]).startswith("penstock://"):
            get_transport_cls("penstock")


def _watch_apps() -> bool:
    """Have each app call `_load_transport` as the last step of its finalization. False: Celery is not loaded so far."""
    if (connect := getattr(sys.modules.get("celery._state"), "connect_on_app_finalize", None)) is not None:
        connect(lambda app: app.on_after_finalize.connect(_load_transport))
    return connect is not None


class _CeleryWatch:
    """A finder that finds no module, and leaves when Celery is loaded. Celery imports kombu before it has any hook."""

    def find_spec(self, name: str, *_: object) -> None:
        if name == "celery.app.builtins" and _watch_apps():
            sys.meta_path.remove(self)


if not _watch_apps():
    sys.meta_path.insert(0, _CeleryWatch())
