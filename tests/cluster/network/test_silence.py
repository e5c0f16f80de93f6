"""Frozen processes, whose kernels acknowledge every packet: real nodes and real gRPC notice them within 15 s."""

import asyncio
import signal
import sys
import time

import grpc
import pytest

from penstock.client import Admin, Producer
from penstock.client.network.channels import dial
from penstock.client.network.connection import BrokerConnectionPool
from penstock.v1 import consumer_service_pb2, consumer_service_pb2_grpc

pytestmark = pytest.mark.long
LEAST_S, MOST_S = 11.0, 15.0
SLACK_S = 5.0
"""For a busy machine. With gRPC's own timeout each of these takes more than a minute."""
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 4, 1, 0, 0, 0, 0])
"""With SETTINGS, and the acknowledgement of the server's."""
SUBSCRIBER = """
import ctypes, os, signal, sys, grpc
from penstock.v1 import consumer_service_pb2 as pb, consumer_service_pb2_grpc as services
stub = services.ConsumerServiceStub(grpc.insecure_channel(sys.argv[1]))
stream = stub.Subscribe(pb.SubscribeRequest(topics=["t"], group=sys.argv[2]))
while not (response := next(stream)).records:
    pass
print("got it", flush=True)
if sys.argv[2] == "frozen":
    os.kill(os.getpid(), signal.SIGSTOP)
ctypes.PyDLL(None).sleep(17)  # holds the GIL
stub.Acknowledge(pb.AcknowledgeRequest(position=response.position))
"""


async def a_client_that_answers_no_ping(address):
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(PREFACE)
    began = time.monotonic()
    await reader.read()
    writer.close()
    return time.monotonic() - began


async def subscriber(address, group, processes):
    """Start one, and return it when it has the group's record."""
    command = (sys.executable, "-c", SUBSCRIBER, address, group)
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    processes.append(process)
    assert await process.stdout.readline() == b"got it\n"
    return process


async def a_frozen_subscriber(address, processes):
    """Return how long it takes until another member has the record that it did not acknowledge."""
    await subscriber(address, "frozen", processes)
    began = time.monotonic()
    async with grpc.aio.insecure_channel(address) as channel:
        request = consumer_service_pb2.SubscribeRequest(topics=["t"], group="frozen")
        stream = consumer_service_pb2_grpc.ConsumerServiceStub(channel).Subscribe(request)
        while not (await stream.read()).records:
            pass
        stream.cancel()
    return time.monotonic() - began


async def a_busy_subscriber(address, processes):
    process = await subscriber(address, "busy", processes)
    assert await process.wait() == 0  # its stream was still there


async def a_frozen_node(cluster):
    connections = BrokerConnectionPool(None, dial)
    connection = await connections.ready(cluster.bootstrap)
    stream = connection.channel.unary_stream("/grpc.health.v1.Health/Watch")(b"")
    await stream.read()
    cluster.signal(1, signal.SIGSTOP)
    began = time.monotonic()
    try:
        with pytest.raises(grpc.aio.AioRpcError, match="UNAVAILABLE"):
            await stream.read()
        return time.monotonic() - began
    finally:
        cluster.signal(1, signal.SIGCONT)
        await connections.close()


async def test_who_is_frozen_is_given_up_in_time_and_who_is_busy_is_not(start_cluster):
    """All at once, since each takes its time."""
    address, other = start_cluster(nodes=1).bootstrap, start_cluster(nodes=1)
    async with Admin(address) as admin, Producer(address) as producer:
        await admin.create_topic("t", partitions=1)
        await producer.send_and_wait("t", b"x")
    processes = []
    try:
        *seconds, _ = await asyncio.gather(
            a_client_that_answers_no_ping(address),
            a_frozen_subscriber(address, processes),
            a_frozen_node(other),
            a_busy_subscriber(address, processes),
        )
    finally:
        for process in processes:
            if process.returncode is None:
                process.kill()
            await process.communicate()
    print(seconds)
    assert all(LEAST_S < each < MOST_S + SLACK_S for each in seconds), seconds
