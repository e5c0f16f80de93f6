"""The clients do not depend on how Python and grpcio were built."""

import sys

import pytest

from tests.client.conftest import ServedCluster
from tests.client.test_interrupts import output_of

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")]

FORKS = """
import os, sys, tempfile, time
vars(os).pop("memfd_create", None)  # as in a Python that was built for an old C library
tempfile.tempdir = "/proc/none"  # as in a container with a read-only file system
import grpc
from penstock.client.blocking import Producer

channel = grpc.insecure_channel(sys.argv[1].split(",")[0])  # never used. OpenTelemetry's exporter makes one
producer = Producer(sys.argv[1])
producer.open()
producer.send_and_wait("orders", b"parent")

def fork(sends):
    if pid := os.fork():
        return pid
    try:  # the crashes came from threads that grpcio starts in a child, so they need some time
        producer.send_and_wait("orders", b"child") if sends else time.sleep(0.1)
        os._exit(0)
    finally:
        os._exit(1)

for _ in range(5):
    for pid in [fork(sends=number == 0) for number in range(5)]:
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
"""
LIBRARIES = """
import os, sys
from pathlib import Path
import grpc
from penstock.client.blocking import Producer

def code():
    rows = [line.split(maxsplit=5) for line in Path("/proc/self/maps").read_text().splitlines()]
    files = {(row[0], row[5]) for row in rows if "x" in row[1] and row[5:]}
    return {(place, name) for place, name in files if "grpc" in Path(name).name or name.endswith("(deleted)")}

before = code()
with Producer(sys.argv[1]) as producer:
    producer.send_and_wait("orders", b"parent")
    if os.fork() == 0:
        print(producer.send_and_wait("orders", b"child").offset, bool(before), code() - before or None, flush=True)
        os._exit(0)
    os.wait()
"""


def test_children_live_and_send_beside_an_idle_channel_without_any_temporary_file(served: ServedCluster) -> None:
    served.cluster.create("orders")
    assert output_of(FORKS, served.cluster.bootstrap()) == ["0"] * 25
    assert [record.value for record in served.cluster.records("orders")] == [b"parent", *[b"child"] * 5]


def test_a_client_loads_grpcio_no_second_time(served: ServedCluster) -> None:
    """A build that links the system's abseil would register its flags again, and abseil would end the process."""
    served.cluster.create("orders")
    assert output_of(LIBRARIES, served.cluster.bootstrap()) == ["1", "True", "None"]
