"""Checks the installed Penstock: it knows its commit, all compiled modules load, and a node keeps records.

    python check_wheel.py [OPTION ...]

The options are for `penstock dev up`. cibuildwheel runs this file from the sdist, where there are no other tests and
no library but those of the extra `node`.
"""

import importlib
import json
import signal
import subprocess
import sys
import tempfile
from itertools import islice
from pathlib import Path

import penstock
from penstock._build import commit
from penstock.client import blocking
from penstock.protocol.http2.library import MissingLibraryError, load_nghttp2

PACKAGE = Path(penstock.__file__).parent
VALUES = [b"record %d" % number for number in range(1000)]
TIMEOUT_S = 240


def load_compiled_modules() -> None:
    """A wheel has the source of each module too, so this needs no list of them."""
    sources = sorted(PACKAGE.rglob("compiled_*.c"))
    assert sources, f"{PACKAGE} has no C sources: it is not from a wheel"
    for source in sources:
        module = importlib.import_module(".".join(source.relative_to(PACKAGE.parent).with_suffix("").parts))
        print("loaded", module.__file__)


def expected_grpc() -> str:
    """Return what a node must log on this machine."""
    try:
        return f"gRPC runs on the event loop, with nghttp2 {load_nghttp2()}"
    except MissingLibraryError as error:
        print("this machine has no nghttp2 that a node can use:", error)
        return "gRPC runs on the event loop, with h2"


def dev(folder: Path, *arguments: str) -> str:
    command = [sys.executable, "-m", "penstock", "dev", *arguments, "--data-dir", str(folder)]
    return subprocess.check_output(command, text=True)


def write_and_read(bootstrap: str) -> None:
    with blocking.Admin(bootstrap) as admin:
        admin.create_topic("check", 1)
    with blocking.Producer(bootstrap) as producer:
        for value in VALUES:
            producer.send("check", value)
    with blocking.Consumer(bootstrap, topics=["check"], start="earliest") as consumer:
        assert [record.value for record in islice(consumer, len(VALUES))] == VALUES


def run_a_node(folder: Path, options: list[str]) -> None:
    try:
        cluster = json.loads(dev(folder, "up", "--nodes", "1", "--format", "json", *options))
        write_and_read(cluster["bootstrap"])
        log = (folder / "node-1" / "node.log").read_text()
        expected = expected_grpc()
        assert expected in log, log
        print(f"a node kept {len(VALUES)} records; it logged: {expected}")
    finally:
        dev(folder, "down")


def main() -> None:
    signal.signal(signal.SIGALRM, signal.default_int_handler)  # a consumer waits forever for a missing record
    signal.alarm(TIMEOUT_S)
    assert commit(), "the wheel does not know its commit"
    load_compiled_modules()
    with tempfile.TemporaryDirectory() as folder:
        run_a_node(Path(folder, "cluster"), sys.argv[1:])


if __name__ == "__main__":
    main()
