"""Penstock as the broker of Celery: a transport for kombu, Celery's library for messages. See docs/celery.md.

Needs the extra `celery`. It uses only the public API of the client, and nothing else in Penstock imports it.
"""

from penstock.client.interrupts import postponed

with postponed():
    from penstock.client.celery.transport import Transport

__all__ = ["Transport"]
