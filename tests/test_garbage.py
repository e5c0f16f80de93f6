"""What a marked test leaves open fails no other test. What any other leaves open is still an error."""

import subprocess
import sys
from pathlib import Path

import pytest

TESTS = """
import gc, logging, socket
from tests.garbage import LEAVES_SOCKETS_OPEN

def connect():
    left_open = [socket.socket()]
    left_open.append(left_open)
    raise OSError

{mark}
def test_leaking():
    try:
        connect()
    except OSError as error:
        logging.getLogger("client").error("cannot connect: %s", error)
    gc.collect()

def test_innocent():
    gc.collect()
"""


@pytest.mark.long
@pytest.mark.parametrize(("mark", "result"), [("@LEAVES_SOCKETS_OPEN", "2 passed"), ("", "1 failed, 1 passed")])
def test_a_socket_that_a_log_record_holds(tmp_path, mark, result):
    (tmp_path / "test_two.py").write_text(TESTS.format(mark=mark))
    options = ["-q", "-W", "error", "--disable-plugin-autoload", "-p", "tests.garbage", "--rootdir", tmp_path]
    command = [sys.executable, "-m", "pytest", *options, "--basetemp", tmp_path / "temp", tmp_path / "test_two.py"]
    done = subprocess.run(command, cwd=Path(__file__).parent.parent, capture_output=True, text=True, check=False)
    assert done.stdout.splitlines()[-1].startswith(result), done.stdout
