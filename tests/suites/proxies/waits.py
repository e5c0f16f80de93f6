"""Calls that are quiet or slow for longer than a proxy or a node usually waits. They can run side by side."""

import os
import queue
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from penstock.v1 import consumer_service_pb2 as consuming
from penstock.v1 import producer_service_pb2 as producing
from penstock.v1.common_pb2 import ACKS_ALL
from penstock.v1.consumer_service_pb2_grpc import ConsumerServiceStub
from penstock.v1.group_service_pb2 import ListGroupsRequest
from penstock.v1.group_service_pb2_grpc import GroupServiceStub
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from penstock.v1.queue_service_pb2 import TakeRequest
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from tests.suites.proxies.site import ROOT, WAIT_S, Site, new_name, wait_until

QUIET_S, PAUSE_S = 75, 20
TIMEOUT_S = QUIET_S + WAIT_S
BACKLOG = "orders"
"""The topic that the examples read. It has more than the buffers between a node and a client hold."""
BACKLOG_VALUES = [f"{number:08}".ljust(10_000, "x") for number in range(3_000)]
SMALL_WINDOW = ("grpc.http2.bdp_probe", 0)
KEEPALIVE = {"keepalive_interval": {"seconds": 20}}


def late_record(site: Site, address: str, *, before: int, **fields: Any) -> None:
    """A stream has so many records, and then none for QUIET_S."""
    topic = site.create_topic(new_name("quiet"), 1, ["early"] * before)
    late, values = threading.Timer(QUIET_S, site.publish, (topic, ["late"])), list[bytes]()
    late.start()
    try:
        with site.channel(address) as channel:
            request = consuming.SubscribeRequest(topics=[topic], **fields)
            responses = ConsumerServiceStub(channel).Subscribe(request, timeout=TIMEOUT_S)
            while len(values) <= before:
                records = next(responses).records
                assert records or fields, "an empty response came, although nobody had asked for one"
                values += [record.value for record in records]
    finally:
        late.cancel()
    assert values == [b"early"] * before + [b"late"]


def reader_pauses(site: Site, address: str) -> None:
    """The reader of a backlog takes nothing for PAUSE_S."""
    with site.channel(address, SMALL_WINDOW) as channel:
        request = consuming.SubscribeRequest(topics=[BACKLOG], until_end=True)
        responses = ConsumerServiceStub(channel).Subscribe(request, timeout=TIMEOUT_S)
        count = len(next(responses).records)
        time.sleep(PAUSE_S)
        assert count + sum(len(response.records) for response in responses) == len(BACKLOG_VALUES)


def loop(site: Site, address: str, *, connections: int) -> None:
    """Each Acknowledge is answered, although records wait unread. The manual's loop has two connections."""
    with site.channel(address, SMALL_WINDOW) as channel, site.channel(address) as other:
        consumer, count = ConsumerServiceStub(channel), 0
        acknowledger = consumer if connections == 1 else ConsumerServiceStub(other)
        request = consuming.SubscribeRequest(topics=[BACKLOG], group=new_name("loop"), until_end=True)
        for response in consumer.Subscribe(request, timeout=TIMEOUT_S):
            time.sleep(0.3)
            acknowledger.Acknowledge(consuming.AcknowledgeRequest(position=response.position), timeout=40)
            count += len(response.records)
    assert count == len(BACKLOG_VALUES)


def subscriber_exits(site: Site, address: str) -> None:
    """The group of a quiet topic notices that its subscriber's process is gone, and the next one gets all records."""
    topic, values = site.create_topic(new_name("quiet")), [str(number) for number in range(30)]
    command = [sys.executable, "-m", "tests.suites.proxies.subscriber", address, topic]
    with subprocess.Popen(command, cwd=ROOT, env=os.environ | site.environment) as process:
        try:
            wait_until(lambda: _members(site, topic) == 1, what="the subscriber is in its group")
        finally:
            process.kill()
    wait_until(lambda: _members(site, topic) == 0, what="the subscriber has left its group")
    site.publish(topic, values)
    with site.channel(address) as channel:
        request = consuming.SubscribeRequest(topics=[topic], group=topic, auto_acknowledge=True, until_end=True)
        responses = ConsumerServiceStub(channel).Subscribe(request, timeout=WAIT_S)
        assert sum(len(response.records) for response in responses) == len(values)


def _members(site: Site, group: str) -> int:
    with site.direct() as channel:
        groups = GroupServiceStub(channel).ListGroups(ListGroupsRequest(page_size=1000), timeout=WAIT_S).groups
    return sum(one.members for one in groups if one.group_id == group)


def longest_take(site: Site, address: str) -> None:
    """Take waits as long as it may."""
    topic = site.create_topic(new_name("jobs"), 1)
    with site.channel(address) as channel:
        request = TakeRequest(queue=topic, topics=[topic], wait={"seconds": 60})
        response = QueueServiceStub(channel).Take(request, timeout=TIMEOUT_S)
    assert (len(response.jobs), response.waited.seconds >= 40) == (0, True)


def idle_produce(site: Site, address: str) -> None:
    """A stream of Produce answers again after QUIET_S. Any node can refuse its empty batches."""
    requests = queue.SimpleQueue[producing.ProduceRequest | None]()
    with site.channel(address) as channel:
        responses = ProducerServiceStub(channel).Produce(iter(requests.get, None), timeout=TIMEOUT_S)
        try:
            for number, pause_s in enumerate((0, QUIET_S), 1):
                time.sleep(pause_s)
                requests.put(producing.ProduceRequest(acks=ACKS_ALL, batches=[{"batch_number": number}]))
                assert next(responses).results[0].batch_number == number
        finally:
            requests.put(None)


Check = Callable[[Site, str], None]
WITH_THE_FILES: dict[str, Check] = {
    "no first record": lambda site, address: late_record(site, address, before=0),
    "no second record": lambda site, address: late_record(site, address, before=1),
    "a reader pauses": reader_pauses,
    "a subscriber exits": subscriber_exits,
    "the loop on one connection": lambda site, address: loop(site, address, connections=1),
    "the longest Take": longest_take,
    "an idle Produce": idle_produce,
}
WITH_USUAL_TIMEOUTS: dict[str, Check] = {
    "no first record": lambda site, address: late_record(site, address, before=0, **KEEPALIVE),
    "no second record": lambda site, address: late_record(site, address, before=1, **KEEPALIVE),
    "the loop on two connections": lambda site, address: loop(site, address, connections=2),
    "the longest Take": longest_take,
}
