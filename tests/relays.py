"""Fixtures for programs that read orders from real nodes and send invoices to a cluster that the test controls."""

import asyncio
from dataclasses import dataclass

import pytest

from penstock.client import Admin, Consumer, Producer, blocking
from tests.client.reference_server import reference_cluster
from tests.names import new_name
from tests.waiting import PATIENCE_S

ORDERS = 6


@dataclass
class Reader:
    """Makes the consumers of one group or queue."""

    bootstrap: str
    admin: Admin
    name: str
    settings: dict

    def __call__(self, **more):
        return Consumer(self.bootstrap, **self.settings, **more)

    def blocking(self, **more):
        return blocking.Consumer(self.bootstrap, **self.settings, **more)

    async def committed(self):
        if self.name not in [one.group_id for one in await self.admin.list_groups()]:
            return 0
        return sum(one.offset for one in (await self.admin.group_offsets(self.name)).values())

    async def counts(self):
        return next((one.counts for one in await self.admin.list_queues() if one.name == self.name), None)


@dataclass
class Orders:
    """A topic of one partition with ORDERS records."""

    bootstrap: str
    admin: Admin
    topic: str

    def reader(self, kind):
        name = new_name("billing")
        return Reader(self.bootstrap, self.admin, name, {kind: name, "topics": [self.topic]})


@pytest.fixture
async def admin(calm_cluster):
    async with Admin(calm_cluster.bootstrap) as admin:
        yield admin


@pytest.fixture
async def orders(calm_cluster, admin):
    await admin.create_topic(topic := new_name("orders"), partitions=1)
    async with Producer(calm_cluster.bootstrap) as producer:
        producer.send_many_nowait(topic, [b"%d" % number for number in range(ORDERS)])
    return Orders(calm_cluster.bootstrap, admin, topic)


@pytest.fixture
async def invoices():
    """A cluster for the outputs, which answers only when its gate is opened. It has the topic "invoices" alone."""
    async with reference_cluster() as cluster:
        cluster.create("invoices")
        cluster.hold_answers = True
        yield cluster


async def soon(work):
    return await asyncio.wait_for(work, PATIENCE_S)
