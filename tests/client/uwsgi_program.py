"""A WSGI application whose records linger for a minute, so only the end of the worker can deliver them.

LOADING says what it does while it is loaded: "send", "send and close", or nothing.
"""

import atexit
import os
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

from penstock.client import ClientClosedError, blocking

LOADING = os.environ["LOADING"]
producer = blocking.Producer(os.environ["BOOTSTRAP"], linger_ms=60_000)
producer.open()
if LOADING:
    producer.send_and_wait("orders", b"loading")
if LOADING == "send and close":
    producer.close()
    producer.open()


def say_when_idle() -> None:
    while sys.modules["uwsgi"].workers()[0]["status"] != b"idle":
        os.sched_yield()
    print("the worker is idle", file=sys.stderr, flush=True)


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterator[bytes]:
    """Send the path, and answer with one line. The request for /stuck never ends."""
    path = environ["PATH_INFO"].encode()
    start_response("200 OK", [])
    try:
        producer.send("orders", path)
    except ClientClosedError as error:
        yield f"{error}\n".encode()
        return
    if path == b"/atexit":
        atexit.register(producer.send, "orders", b"at exit")
        threading.Thread(target=say_when_idle).start()
    yield b"taken\n"
    if path == b"/stuck":
        threading.Event().wait()
