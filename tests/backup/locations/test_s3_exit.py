"""No thread of the library for S3 is in Python when it finalizes, as that aborts the process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.backup.bucket import Fault, Request, serving

PROGRAM = Path(__file__).with_name("exiting_program.py")
FORKED = pytest.param("forked", marks=pytest.mark.skipif(sys.platform != "linux", reason="needs Linux"))


@pytest.mark.long
@pytest.mark.parametrize("end", ["answered", "in_atexit", "cancelled", "in_daemon_thread", "in_stopped_loop", FORKED])
def test_the_exit_waits_for_the_threads_of_the_library_and_not_for_the_store(end: str) -> None:
    reading, writing = os.pipe()

    def fault(request: Request) -> Fault:
        if request.key != "p/hangs":
            return None
        os.write(writing, b"!")
        return "hang"

    usual = {name: value for name, value in os.environ.items() if "AWS_" not in name and "proxy" not in name.lower()}
    with os.fdopen(reading) as arrivals, os.fdopen(writing, "w"), serving() as bucket:
        bucket.fault = fault
        settings = {"AWS_ENDPOINT_URL": bucket.address, "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
        command = [sys.executable, "-Wignore::DeprecationWarning", PROGRAM, end]  # Python warns of the fork
        done = subprocess.run(
            command, check=False, env=usual | settings, stdin=arrivals, capture_output=True, text=True, timeout=60
        )
    assert (done.returncode, done.stdout, done.stderr) == (0, "waited: True, held: []", "")
