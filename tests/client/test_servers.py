"""Producers under uvicorn, gunicorn and Celery themselves: the manual's modules, and what SIGTERM does to records."""

import http.client
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.client.conftest import ServedCluster
from tests.client.test_docs import FORKING
from tests.client.test_log_handlers import HELD_UNTIL_THE_END, published
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")]
PROJECT = Path(__file__).parents[2]
APPLICATION = "tests.client.served_application"
UVICORN = "uvicorn --fd {fd} --timeout-worker-healthcheck 280"
GUNICORN = "gunicorn --bind fd://{fd} --timeout 280 --graceful-timeout 280"
KILLED = -signal.SIGTERM
WORKER = """
import os

from tasks import app, order

from penstock.client.blocking import Producer

lingering = Producer(os.environ["PENSTOCK_BOOTSTRAP"], linger_ms=60_000, delivery_timeout_ms=280_000)
lingering.open()
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue"}
app.conf.worker_proc_alive_timeout = 280


@app.task
def both():
    lingering.send("orders", b"at the end")
    order("c", "from Celery")


os.mkdir("queue")
both.delay()
"""


@dataclass
class Host:
    """A server's process."""

    process: subprocess.Popen[bytes]
    port: int
    log: Path

    def post(self, path: str, body: bytes = b"") -> tuple[int, bytes]:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=200)
        try:
            connection.request("POST", path, body)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def terminate(self) -> tuple[int, list[str]]:
        """Return the exit code, and the producers' warnings."""
        self.process.terminate()
        code = self.process.wait(250)
        return code, [line for line in self.log.read_text().splitlines() if "a producer" in line]


@contextmanager
def host(served: ServedCluster, folder: Path, command: str, **variables: str) -> Iterator[Host]:
    """Run a module of Python beside the manual's modules. Its socket listens already, so requests wait for it."""
    served.cluster.create("orders")
    for name, mark in {"tasks": "Celery(", "web": "start_response", "api": "FastAPI("}.items():
        (text,) = (one for one in FORKING if mark in one)
        (folder / f"{name}.py").write_text(text)
    log = folder / "log"
    with socket.create_server(("127.0.0.1", 0)) as listener, log.open("wb") as output:
        fd, port = listener.fileno(), listener.getsockname()[1]
        variables |= {"PENSTOCK_BOOTSTRAP": served.cluster.bootstrap(), "PYTHONPATH": str(PROJECT), "SOCKET": str(fd)}
        process = subprocess.Popen(
            [sys.executable, "-m", *command.format(fd=fd).split()],
            cwd=folder,
            env={**os.environ, "HOME": str(folder), "XDG_RUNTIME_DIR": str(folder), **variables},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            pass_fds=[fd],
            start_new_session=True,
        )
    try:
        yield Host(process, port, log)
    finally:
        if process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        print(log.read_text())


def values(served: ServedCluster) -> list[bytes]:
    return sorted(record.value for record in served.cluster.records("orders"))


@pytest.mark.parametrize(
    ("command", "paths", "code"),
    [
        pytest.param(UVICORN, "/flushed /global /thread", KILLED, id="alone"),
        pytest.param(UVICORN, "/shutdown", KILLED, id="first used in the shutdown"),
        pytest.param(UVICORN, "/asyncio /global", KILLED, id="on uvloop"),
        pytest.param(f"{UVICORN} --loop asyncio", "/asyncio", KILLED, id="on asyncio's loop"),
        pytest.param(f"{UVICORN} --workers 2", "/global /thread", 0, id="workers"),
        pytest.param(f"{UVICORN} --reload", "/global", 0, id="reload"),
        pytest.param(f"{GUNICORN} --preload -k uvicorn_worker.UvicornWorker", "/asyncio /global", 0, id="gunicorn"),
    ],
)
def test_uvicorn_delivers_at_sigterm(
    served: ServedCluster, tmp_path: Path, command: str, paths: str, code: int
) -> None:
    with host(served, tmp_path, f"{command} {APPLICATION}:app") as server:
        for path in paths.split():
            assert server.post(path) == (200, b"")
        assert server.terminate() == (code, [])
    assert values(served) == paths.encode().split()


@pytest.mark.parametrize(
    ("first", "path"), [(signal.SIGTERM, "/global"), (signal.SIGTERM, "/asyncio"), (signal.SIGINT, "/global")]
)
def test_a_further_sigterm_does_not_cut_the_flush_short(served, tmp_path, first, path):
    """A worker gets one from its parent, after systemd or Ctrl-C has signalled all processes."""
    served.cluster.hold_answers = True
    with host(served, tmp_path, f"{UVICORN} {APPLICATION}:app", FLUSH_S="5") as server:
        server.post(path)
        server.process.send_signal(first)
        served.run(until(lambda: bool(values(served)) or server.process.poll() is not None))
        _, warnings = server.terminate()
    assert [line.partition(" that")[0] for line in warnings] == ["a producer gave up 1 record"]


@pytest.mark.parametrize("paths", ["/global", "/asyncio /global"])
def test_uvicorn_logs_what_it_cannot_deliver(served: ServedCluster, tmp_path: Path, paths: str) -> None:
    served.cluster.hold_answers = True
    with host(served, tmp_path, f"{UVICORN} {APPLICATION}:app", FLUSH_S="0.1") as server:
        for path in paths.split():
            server.post(path)
        code, warnings = server.terminate()
    assert code == KILLED
    assert [line.partition(" that")[0] for line in warnings] == ["a producer gave up 1 record"] * len(paths.split())


@pytest.mark.parametrize(
    ("variables", "code", "more"), [({}, KILLED, []), ({"HANDLES": "1"}, 7, [b"after", b"handler"])]
)
def test_a_program_that_runs_uvicorn_ends_as_it_would_without_a_producer(
    served: ServedCluster, tmp_path: Path, variables: dict[str, str], code: int, more: list[bytes]
) -> None:
    with host(served, tmp_path, APPLICATION, **variables) as server:
        server.post("/global")
        assert server.terminate() == (code, [])
    assert values(served) == sorted([b"/global", b"before", *more])


def test_the_manuals_fastapi_application(served: ServedCluster, tmp_path: Path) -> None:
    with host(served, tmp_path, f"{UVICORN} api:app") as server:
        assert server.post("/orders/c?text=apples") == (200, b"0")
        assert server.terminate() == (KILLED, [])
    assert values(served) == [b"apples"]


def test_the_manuals_wsgi_application(served: ServedCluster, tmp_path: Path) -> None:
    with host(served, tmp_path, f"{GUNICORN} --preload web:app") as server:
        assert server.post("/", b"two apples") == (202, b"accepted\n")
        assert server.terminate() == (0, [])
    assert values(served) == [b"two apples"]


def test_the_manuals_celery_task_and_a_record_that_lingers(served: ServedCluster, tmp_path: Path) -> None:
    (tmp_path / "worker.py").write_text(WORKER)
    command = "celery -A worker worker --concurrency 1 --without-mingle --without-gossip --without-heartbeat"
    with host(served, tmp_path, command, CELERY_BROKER="filesystem://") as worker:
        served.run(until(lambda: bool(values(served)) or worker.process.poll() is not None))
        assert values(served) == [b"from Celery"]
        assert worker.terminate() == (0, [])
    assert values(served) == [b"at the end", b"from Celery"]


PUBLISHING = """
from pathlib import Path

from tasks import app

app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue"}
app.conf.worker_proc_alive_timeout = 280


@app.task
def log():
    exec(Path("handler.py").read_text(), {})
    Path("logged").touch()


Path("queue").mkdir()
log.delay()
"""


@pytest.mark.nightly
def test_the_manuals_log_handler_sends_its_queue_when_celery_ends(served: ServedCluster, tmp_path: Path) -> None:
    served.cluster.create("logs")
    (tmp_path / "handler.py").write_text(HELD_UNTIL_THE_END)
    (tmp_path / "worker.py").write_text(PUBLISHING)
    command = "celery -A worker worker --concurrency 1 --without-mingle --without-gossip --without-heartbeat"
    with host(served, tmp_path, command, CELERY_BROKER="filesystem://") as worker:
        served.run(until(lambda: (tmp_path / "logged").exists() or worker.process.poll() is not None))
        assert worker.terminate() == (0, [])
    assert published(served) == ["0", "1", "2"]


@pytest.mark.nightly
@pytest.mark.parametrize(("command", "code"), [(f"{GUNICORN} logs:wsgi", 0), (f"{UVICORN} logs:asgi", KILLED)])
def test_the_manuals_log_handler_sends_its_queue_when_a_server_ends(
    served: ServedCluster, tmp_path: Path, command: str, code: int
) -> None:
    served.cluster.create("logs")
    applications = """
from fastapi import FastAPI

asgi = FastAPI()


def wsgi(environ, start_response):
    start_response("404 Not Found", [])
    return []
"""
    (tmp_path / "logs.py").write_text(HELD_UNTIL_THE_END + applications)
    with host(served, tmp_path, command) as server:
        assert server.post("/")[0] == 404
        assert server.terminate() == (code, [])
    assert published(served) == ["0", "1", "2"]
