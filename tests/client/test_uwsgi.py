"""uWSGI forks without telling Python, and skips Python's exit in a worker that is stopped during a request."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.client.conftest import ServedCluster

UWSGI = shutil.which("uwsgi", path=os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]))
pytestmark = [pytest.mark.long, pytest.mark.skipif(UWSGI is None, reason="needs `pip install uwsgi`")]


def serve(served: ServedCluster, options: str, path: str, loading: str = "") -> tuple[str, list[bytes | None], str]:
    """Make one request, and stop uWSGI at the first line of the answer. Return that, the records, and the log."""
    served.cluster.create("orders")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [str(UWSGI), "--http-socket", f"fd://{listener.fileno()}", "--home", sys.prefix, "--need-app"]
        with subprocess.Popen(
            [*command, "--die-on-term", "--module", "tests.client.uwsgi_program", *options.split()],
            cwd=Path(__file__).parents[2],
            env={**os.environ, "BOOTSTRAP": served.cluster.bootstrap(), "LOADING": loading},
            pass_fds=[listener.fileno()],
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        ) as server:
            try:
                with socket.create_connection(listener.getsockname(), 50) as client, client.makefile() as answer:
                    client.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
                    while answer.readline().strip():
                        pass
                    line, log = answer.readline(), ""
                    assert server.stderr is not None
                    while path == "/atexit" and "the worker is idle" not in log and (more := server.stderr.readline()):
                        log += more
                    server.terminate()
                    log += server.communicate(timeout=50)[1]
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(server.pid, signal.SIGKILL)
    return line.strip(), [record.value for record in served.cluster.records("orders")], log


@pytest.mark.parametrize(
    "options", ["--master", "", "--master --threads 2", "--master --gevent 9 --gevent-monkey-patch"]
)
def test_a_stop_during_a_request_delivers_the_records(served: ServedCluster, options: str) -> None:
    line, records, log = serve(served, options, "/stuck")
    assert (line, records) == ("taken", [b"/stuck"]), log


def test_the_same_if_the_worker_has_sent_while_it_loaded(served: ServedCluster) -> None:
    line, records, log = serve(served, "--master --lazy-apps", "/stuck", "send")
    assert (line, records) == ("taken", [b"loading", b"/stuck"]), log


def test_atexit_handlers_of_an_idle_worker_can_send(served: ServedCluster) -> None:
    line, records, log = serve(served, "--master", "/atexit")
    assert (line, records) == ("taken", [b"/atexit", b"at exit"]), log


def test_a_producer_that_the_master_has_closed_works(served: ServedCluster) -> None:
    line, records, log = serve(served, "--master", "/order", "send and close")
    assert (line, records) == ("taken", [b"loading", b"/order"]), log


def test_a_mode_without_any_flush_is_named_at_once(served: ServedCluster) -> None:
    assert "uWSGI with --skip-atexit ends workers without a flush" in serve(served, "--master --skip-atexit", "/a")[2]
