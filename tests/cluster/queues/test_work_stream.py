"""The stream Work on real and simulated nodes, by the generated stub and by the Python worker."""

import asyncio
import contextlib

import grpc
import pytest

from penstock.client.consumer.queue import take_stream
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_SETTLEMENTS, STREAM_OPEN
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb
from tests.cluster.queues.queueing import DONE, OK, PATIENCE_S, raw_queue, seconds
from tests.cluster.queues.test_queue_workers import numbers, poll_exactly, worker
from tests.simulation.scripted import simulated
from tests.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(calm_cluster):
    return calm_cluster


def request(queue, done=(), **fields):
    settlements = [pb.Settlement(receipt=job.receipt, action=DONE) for job in done]
    return pb.TakeRequest(queue=queue.name, topics=[queue.topic], settlements=settlements, **fields)


async def ask(stream, asked):
    await stream.write(asked)
    return await answer_of(stream.read())


async def work_off(queue, stream, count):
    """Take and settle this many jobs, one at a time. Return their values and deliveries."""
    seen, jobs = [], ()
    while len(seen) < count:
        response = await ask(stream, request(queue, jobs))
        assert list(response.results) == [OK] * len(jobs)
        jobs = response.jobs
        seen += [(job.value, job.deliveries) for job in jobs]
    await queue.settle(jobs)
    return seen


@pytest.mark.parametrize("is_forwarded", [False, True], ids=["at the coordinator", "at another node"])
async def test_each_request_is_answered_like_a_take(cluster, is_forwarded):
    async with raw_queue(cluster, letters=False) as queue:
        await queue.send(*numbers(300))
        coordinator = await queue.coordinator()
        stream = queue.stubs[coordinator % 3 + 1 if is_forwarded else coordinator].Work(timeout=PATIENCE_S)
        assert STREAM_OPEN in tuple(await stream.initial_metadata())
        assert await work_off(queue, stream, 300) == [(value, 1) for value in numbers(300)]
        await stream.done_writing()
        assert await stream.code() is grpc.StatusCode.OK
        await queue.until(done=300, open=0)


async def test_requests_that_were_sent_ahead_are_answered_in_order(cluster):
    async with raw_queue(cluster, letters=False) as queue:
        await queue.send(*numbers(6))
        requests = [request(queue, lease=seconds(lease_s)) for lease_s in (100, 300, 200)]
        responses = [one async for one in queue.stubs[1].Work(iter(requests), timeout=PATIENCE_S)]
        assert [one.lease.seconds for one in responses] == [100, 300, 200]


async def test_an_error_ends_the_stream_and_later_requests_have_no_effect(cluster):
    async with raw_queue(cluster, letters=False) as queue:
        await queue.send(b"1")
        too_many = [pb.Settlement()] * (MAX_SETTLEMENTS + 1)
        for reason, bad in (
            (Reason.INVALID_ARGUMENT, pb.TakeRequest(queue=queue.name)),
            (Reason.INVALID_ARGUMENT, request(queue, timeout=seconds(0))),
            (Reason.INVALID_ARGUMENT, pb.TakeRequest(queue=queue.name, topics=[queue.topic], settlements=too_many)),
            (Reason.UNKNOWN_TOPIC, pb.TakeRequest(queue=queue.name, topics=["no-such"])),
            (Reason.UNKNOWN_QUEUE, request(queue, queue_id=1)),
        ):
            with pytest.raises(PenstockError) as raised:
                await ask(queue.stubs[1].Work(timeout=PATIENCE_S), bad)
            assert raised.value.reason is reason
        with pytest.raises(PenstockError):
            await answer_of(queue.stubs[1].Work(iter([pb.TakeRequest(), request(queue)]), timeout=PATIENCE_S).read())
        assert [job.deliveries for job in await queue.take_exactly(1)] == [1]


@simulated()
async def test_a_wait_ends_before_the_timeout_of_its_request(cluster):
    async with raw_queue(cluster, letters=False) as queue:
        await queue.take()
        stream = queue.stubs[1].Work()
        response = await ask(stream, request(queue, wait=seconds(45), timeout=seconds(2)))
        assert response.waited.seconds < 2
        stream.cancel()


async def test_a_stream_that_is_cancelled_while_it_waits_costs_no_delivery(cluster):
    async with raw_queue(cluster, letters=False) as queue:
        queue.node = await queue.coordinator()
        stream = queue.stubs[queue.node].Work()
        await stream.write(request(queue, worker="gone", wait=seconds(45), lease=seconds(3600)))
        await until(lambda: queue.call("DescribeQueue"), lambda answer: answer.workers)
        stream.cancel()
        await queue.call("DescribeQueue")  # it follows the cancellation on the same connection
        await queue.send(b"1")
        assert [job.deliveries for job in await queue.take_exactly(1)] == [1]


async def test_a_stream_notices_that_its_queue_was_deleted(cluster):
    async with raw_queue(cluster, letters=False) as queue:
        stream = queue.stubs[1].Work(timeout=PATIENCE_S)
        queue_id = (await ask(stream, request(queue, wait=seconds(0)))).queue_id
        await queue.call("DeleteQueue", force=True)
        with pytest.raises(PenstockError, match="was deleted"):
            await ask(stream, request(queue, queue_id=queue_id))


def recorded_streams(monkeypatch):
    """Return a list that gets the stream of each request that a Python worker sends on one."""
    streams, exchange = [], take_stream._exchange
    monkeypatch.setattr(take_stream, "_exchange", lambda call, asked: streams.append(call) or exchange(call, asked))
    return streams


async def test_the_python_worker_uses_a_stream_replaces_it_and_ends_it(cluster, monkeypatch):
    async with raw_queue(cluster, letters=False, lease=seconds(3600)) as queue:
        streams = recorded_streams(monkeypatch)
        async with worker(queue) as consumer:

            async def one_job():
                await queue.send(b"1")
                consumer.done(await poll_exactly(consumer, 1))
                return len(set(streams))

            await until(one_job)
            consumer._runtime.queue._coordinator._stream._until_ms = 0
            await until(one_job, lambda count: count > 1)
        assert all(stream.done() for stream in streams)
        assert (await queue.until(open=0)).counts.expired == 0


async def test_an_answer_that_arrives_while_the_workers_loop_stands_still_is_not_lost(cluster):
    """The worker's timer is due when the loop goes on, and the answer is some turns of the loop behind it."""
    async with raw_queue(cluster, letters=False) as queue:
        await queue.send(b"1")
        stream, arrived = queue.stubs[1].Work(timeout=PATIENCE_S), asyncio.Event()
        response = await ask(stream, request(queue, wait=seconds(45)))

        async def answer():
            await arrived.wait()
            for _ in range(3):
                await asyncio.sleep(0)
            return response

        asyncio.get_running_loop().call_later(0.001, arrived.set)
        assert await take_stream._in_time(0.001, answer()) is response
        with pytest.raises(grpc.RpcError) as raised:
            await take_stream._in_time(0.001, take_stream._exchange(stream, request(queue, wait=seconds(45))))
        assert (raised.value.code(), stream.cancelled()) == (grpc.StatusCode.DEADLINE_EXCEEDED, True)


@contextlib.asynccontextmanager
async def gateway(address, work):
    """Yield the address of a server that passes the calls of a worker on to a node, and has its own Work, or none."""
    async with grpc.aio.insecure_channel(address) as channel:

        class Handlers(grpc.GenericRpcHandler):
            def service(self, details):
                if details.method.endswith("/Work"):
                    return work and grpc.stream_stream_rpc_method_handler(work)

                async def forward(data, _):
                    return await channel.unary_unary(details.method)(data)

                return grpc.unary_unary_rpc_method_handler(forward) if "/Watch" not in details.method else None

        server = grpc.aio.server(handlers=[Handlers()])
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            await server.stop(None)


async def buffering(requests, _):
    """Read all requests before anything is passed on, as some proxies do."""
    async for _ in requests:
        pass


@pytest.mark.parametrize("work", [None, buffering], ids=["no such call", "a proxy that buffers"])
async def test_the_python_worker_goes_on_with_take_where_no_stream_opens(cluster, monkeypatch, work):
    async with raw_queue(cluster, letters=False, lease=seconds(3600)) as queue:
        await queue.send(*numbers(30))
        address = cluster.bootstrap.split(",")[await queue.coordinator() - 1]
        streams = recorded_streams(monkeypatch)
        async with gateway(address, work) as front, worker(queue, address_map={address: front}) as consumer:
            for value in numbers(30):
                (job,) = await poll_exactly(consumer, 1)
                assert (job.value, job.deliveries) == (value, 1)
                consumer.done(job)
        assert not streams


@simulated()
async def test_a_stream_outlives_the_coordinator_that_it_is_passed_on_to(cluster):
    async with raw_queue(cluster, letters=False, lease=seconds(3600)) as queue:
        await queue.send(*numbers(20))
        coordinator = await queue.coordinator()
        queue.node = coordinator % 3 + 1
        stream = queue.stubs[queue.node].Work(timeout=2 * PATIENCE_S)
        seen = await work_off(queue, stream, 10)
        cluster.stop([coordinator])
        seen += await work_off(queue, stream, 10)
        assert seen == [(value, 1) for value in numbers(20)]
        stream.cancel()
