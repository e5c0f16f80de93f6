"""Programs that log through the handler on stdin, with a `close`: BOOTSTRAP NAME [HOST]. Stdout gets all lines."""

import importlib
import sys

if sys.argv[3:] == ["gevent"]:
    importlib.import_module("gevent.monkey").patch_all()

import contextvars
import logging
import logging.config
import os
import threading
import warnings
from collections.abc import Callable
from typing import Any

from penstock.client import exits, log_relay
from penstock.client.blocking import Admin, Producer, record_sender
from penstock.client.producer import losses

BOOTSTRAP = os.environ["PENSTOCK_BOOTSTRAP"] = sys.argv[1]
ROOT, LOG = logging.getLogger(), logging.getLogger("program")
logging.basicConfig(level=logging.DEBUG, stream=sys.stdout, format="%(message)s")
KEPT: list[object] = []
manual: dict[str, Any] = {}
exec(sys.stdin.read(), manual)
handler: Any = ROOT.handlers[-1]
if "listener" not in manual:
    manual["PenstockHandler"].close = lambda self: self.producer.close()
exits.EXIT_S = exits.CLOSING_S = 100  # a busy machine may take long


def use(**settings: Any) -> None:
    handler.producer = Producer(BOOTSTRAP, **settings)
    handler.producer.open()


def threads() -> None:
    def count(name: int) -> None:
        for number in range(50):
            LOG.debug("%d %d", name, number)

    for name in range(4):
        threading.Thread(target=count, args=[name]).start()


def first_used_elsewhere() -> None:
    handler.producer.send("logs", b"sent")
    LOG.info("logged")


def forked() -> None:
    """The first child is forked before the parent has published, and the second one after."""
    for name in ("first", "second"):
        if os.fork() == 0:
            LOG.info("%s child", name)
            sys.exit()
        os.wait()
        LOG.info("parent")
        handler.producer.flush()


def lost_at_exit() -> None:
    LOG.info("lost")


def lose_with_a_warning() -> None:
    """The future is kept, so the handler's `close` logs the loss instead of raising it."""
    send = handler.producer.send
    handler.producer.send = lambda *record: KEPT.append(send(*record))
    LOG.info("lost")
    del handler.producer.send


def lost_at_shutdown() -> None:
    lose_with_a_warning()
    logging.shutdown()


def lost_at_a_new_configuration() -> None:
    """dictConfig holds the lock of all loggers while it closes the former handlers and makes new ones."""

    def connected() -> logging.Handler:
        with Admin(BOOTSTRAP) as admin:
            admin.list_topics()
        return logging.StreamHandler(sys.stdout)

    lose_with_a_warning()
    handlers = {"new": {"()": connected}}
    logging.config.dictConfig({"version": 1, "handlers": handlers, "root": {"level": "DEBUG", "handlers": ["new"]}})


def lost_while_it_runs() -> None:
    """The warning is published, and lost too. That would be the reason for the next one."""
    losses.WARN_AFTER_S = 0
    failed = threading.Event()
    write = log_relay._stderr.emit
    log_relay._stderr.emit = lambda line: (write(line), failed.set())  # type: ignore[method-assign,assignment]
    lose_with_a_warning()
    failed.wait()
    handler.producer.send_nowait("logs", b"gives the next warning its time", on_delivery=lambda *_: None)
    handler.producer.flush()


def full_buffer() -> None:
    """The cluster does not answer. The client warns while the program waits for capacity inside the handler."""
    losses.WARN_AFTER_S, record_sender.HANDOVER_RECORDS = 0, 2
    use(buffer_bytes=4096, batch_bytes=1024, delivery_timeout_ms=200, request_timeout_ms=100)
    for _ in range(30):
        LOG.info("x" * 500)


def callbacks() -> None:
    """Callbacks log and warn while the program holds the handler's lock and waits for them."""
    request: contextvars.ContextVar[str] = contextvars.ContextVar("request", default="")
    handler.addFilter(lambda line: line.name != "program" or request.get() == "set")
    logging.captureWarnings(capture=True)
    warnings.formatwarning = lambda message, *_: str(message)  # type: ignore[assignment]
    offsets: list[int] = []

    def delivered(delivery: Any, _: object) -> None:
        request.set("set")
        offsets.append(delivery.offset)
        LOG.info("offsets %s", offsets)
        warnings.warn(f"warning {delivery.offset}", stacklevel=1)

    def wait(_: logging.LogRecord) -> None:
        for _number in range(2):
            handler.producer.send_nowait("logs", b"sent", on_delivery=delivered)
        handler.producer.flush()
        del handler.emit

    handler.emit = wait
    ROOT.info("waits")


def _blocked(wait: Callable[[], object]) -> None:
    """A callback's line has passed the handler's filters before the handler first waits."""
    has_passed = threading.Event()
    with handler.lock:
        handler.filter = lambda line: (logging.Handler.filter(handler, line), has_passed.set())[0]
        handler.producer.send_nowait("logs", b"sent", on_delivery=lambda *_: LOG.info("callback"))
        has_passed.wait()
        for _ in range(3):
            handler.producer.send("logs", b"sent")
        wait()
        LOG.info("program")


def blocked_at_flush() -> None:
    _blocked(handler.producer.flush)


def blocked_at_capacity() -> None:
    """The queue is full until the callback's line is in the handler."""
    limit = record_sender.HANDOVER_BYTES

    def wait() -> None:
        record_sender.HANDOVER_BYTES = 1
        emit = handler.emit
        handler.emit = lambda line: (setattr(record_sender, "HANDOVER_BYTES", limit), emit(line))
        handler.producer.wait_for_room()

    _blocked(wait)


if __name__ == "__main__":
    globals()[sys.argv[2]]()
