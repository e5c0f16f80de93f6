"""What tests of an operator's tools share: a worker by the stub alone, and calls that go wrong."""

import time
from dataclasses import replace

import grpc

from penstock.client import blocking
from penstock.protocol.calls import from_call
from penstock.v1 import queue_service_pb2 as pb
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from tests.cluster.queues.queueing import DONE, OK, PATIENCE_S, seconds
from tests.names import new_name
from tests.waiting import wait_until

FEW_PARTITIONS = {"offsets_topic_partitions": 1, "transactions_topic_partitions": 1}


class Jobs:
    """The names of a queue, its topic and its dead-letter topic, and a worker for them."""

    def __init__(self, bootstrap, channel, name=None, metadata=()):
        self.bootstrap = bootstrap
        self.queue = name or new_name("queue")
        self.topic, self.dead = f"{self.queue}-jobs", f"{self.queue}-dead"
        self._stub = QueueServiceStub(channel)
        self._metadata = metadata

    def create(self, admin, count=0, partitions=1, **settings):
        admin.create_topic(self.topic, partitions)
        admin.create_topic(self.dead, 1)
        admin.create_queue(self.queue, [self.topic], dead_letter_topic=self.dead, **{"lease_ms": 600_000} | settings)
        self.send(count)
        return self

    def send(self, count, partition=0):
        with blocking.Producer(self.bootstrap) as producer:
            for number in range(count):
                producer.send(self.topic, b"%d" % number, partition=partition)

    def call(self, method, timeout_s=PATIENCE_S, **fields):
        request = getattr(pb, f"{method}Request")(queue=self.queue, **fields)
        try:
            return getattr(self._stub, method)(request, timeout=timeout_s, metadata=self._metadata)
        except grpc.RpcError as error:
            raise from_call(error) from None

    def take(self, count, worker="worker"):
        """Take exactly so many."""
        jobs, deadline = [], time.monotonic() + PATIENCE_S
        while len(jobs) < count:
            assert time.monotonic() < deadline, len(jobs)
            jobs += self.call("Take", topics=[self.topic], worker=worker, max_jobs=min(1000, count - len(jobs))).jobs
        return jobs

    def take_all(self, count):
        """Take so many, see that there are no more, and return their offsets and deliveries."""
        jobs = self.take(count)
        assert not self.call("Take", topics=[self.topic], wait=seconds(0)).jobs
        self.settle(jobs)
        return sorted((job.offset, job.deliveries) for job in jobs)

    def settle(self, jobs, action=DONE, **fields):
        settlements = [pb.Settlement(receipt=job.receipt, action=action, **fields) for job in jobs]
        assert list(self.call("Settle", settlements=settlements).results) == [OK] * len(jobs)

    def until(self, **expected):
        def holds(summary):
            return all(getattr(summary.counts, name) == count for name, count in expected.items())

        return wait_until(lambda: self.call("DescribeQueue").summary, holds)


class _TappedCall:
    def __init__(self, tap, method, request, real):
        self._real = real
        self._answer = tap(method, request, lambda path=method: self._begin(path))

    def _begin(self, path):
        self._call = self._real(path)
        return self._call

    def __await__(self):
        return self._answer.__await__()

    def trailing_metadata(self):
        return self._call.trailing_metadata()


class _Tapped:
    def __init__(self, channel, tap):
        self._channel = channel
        self._tap = tap

    def __getattr__(self, name):
        return getattr(self._channel, name)

    def unary_unary(self, method, *arguments, **options):
        def real(path=method):
            return self._channel.unary_unary(path, *arguments, **options)

        if "QueueService" not in method:
            return real()
        return lambda request, **given: _TappedCall(
            self._tap, method, request, lambda path: real(path)(request, **given)
        )


def tapped(client, tap):
    """Pass the QueueService calls of a client that is not open yet through `await tap(method, request, call)`."""
    inner = getattr(client, "_inner", client)
    dial = inner._dependencies.dial
    inner._dependencies = replace(inner._dependencies, dial=lambda *given: _Tapped(dial(*given), tap))
    return client


def lost_answer():
    return grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), "it broke")
