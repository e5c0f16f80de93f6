"""Penstock as the broker of Celery: a transport for kombu, Celery's library for messages. See docs/celery.md.

Needs the extra `celery`. It uses only the public API of the client, and nothing else in Penstock imports it.
"""

from typing import TYPE_CHECKING

from penstock.client.lazy import on_demand

if TYPE_CHECKING:
    from penstock.client.celery.transport import Transport
else:
    __getattr__, __dir__ = on_demand(globals(), {"Transport": "transport"})

__all__ = ["Transport"]
