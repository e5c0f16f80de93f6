"""Tasks and a binding that a release's transport for Celery has stored (see contents.py)."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime

from celery import Celery
from kombu import Exchange, Queue

from penstock.client import blocking
from penstock.client.celery.broker import close_brokers
from tests.waiting import wait_until

QUEUE = Queue("mails", Exchange("shop", "topic"), "mail.*")
NEVER = datetime(2200, 1, 1, tzinfo=UTC)


@contextmanager
def _application(bootstrap: str) -> Iterator[Celery]:
    urls = ";".join(f"penstock://{address}" for address in bootstrap.split(","))
    try:
        with Celery(broker=urls, set_as_current=False) as app:
            app.conf.broker_transport = "penstock.client.celery:Transport"
            yield app
    finally:
        close_brokers()


def fill(bootstrap: str) -> None:
    """Leave a task that waits for a worker, and a delayed one."""
    with _application(bootstrap) as app:
        app.send_task("send", ["waiting"], queue=QUEUE, routing_key="mail.order")
        app.send_task("send", ["delayed"], queue=QUEUE, routing_key="mail.order", eta=NEVER)


def check_that_the_tasks_go_on(bootstrap: str) -> None:
    """The waiting task is delivered, the delayed one is not, and the stored binding routes a new one."""
    arguments = []

    def received() -> list[str]:
        with suppress(TimeoutError):
            connection.drain_events(timeout=0)
        return sorted(arguments)

    with _application(bootstrap) as app, app.connection() as connection, blocking.Admin(bootstrap) as admin:
        connection.Producer().publish([["new"]], exchange=QUEUE.exchange.name, routing_key="mail.news")
        with connection.Consumer([Queue(QUEUE.name)], callbacks=[lambda body, _: arguments.extend(body[0])]):
            wait_until(received, lambda found: found == ["new", "waiting"], what="both tasks have come")
            wait_until(lambda: admin.describe_queue("celery.mails").summary.counts.delayed == 1, what="one is delayed")
