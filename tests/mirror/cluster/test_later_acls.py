"""`--acls` between two real clusters, for topics that the source gets while the mirror runs."""

import asyncio
import contextlib

import pytest

from penstock.client import Acl
from penstock.mirror.kafka import open_kafka_source
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.topics import TopicSelection
from penstock.testing import LocalBroker
from tests.mirror.sites import opened_sites
from tests.waiting import poll_until

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def clusters():
    """Their addresses serve Kafka's protocol too."""
    with LocalBroker(start_timeout=120) as source, LocalBroker(start_timeout=120) as target:
        yield source, target


@pytest.fixture
async def sites(clusters, kind, short_intervals):
    async with opened_sites(*clusters, f"from-{kind}") as opened:
        yield opened


@contextlib.asynccontextmanager
async def running(runner):
    task = asyncio.create_task(runner.run())

    async def has_started():
        return runner.has_started or (task.done() and task.result())

    try:
        await poll_until(has_started)
        yield
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


@pytest.mark.parametrize("kind", ["penstock", "kafka"])
async def test_a_later_topic_arrives_with_its_acls(sites, kind, monkeypatch):
    user, prefix = f"User:{kind}", f"{sites.name}.shop."
    topic = prefix + "orders"
    team, removed = (Acl(user, operation, "topic", prefix, prefixed=True) for operation in ("read", "delete"))
    await sites.admin.add_acls([team, removed, Acl(user, "read", "topic", "unselected")])
    create_copy, at_creation = sites.target.create_copy, {}

    async def watched(request, setting):
        at_creation[request.name] = {acl for acl in await sites.target.list_acls() if acl.principal == user}
        return await create_copy(request, setting)

    async def has_arrived():
        return topic in await sites.target.topics()

    monkeypatch.setattr(sites.target, "create_copy", watched)
    options = MirrorOptions(TopicSelection([f"{sites.name}*"]), with_groups=False, with_acls=True)
    async with contextlib.AsyncExitStack() as stack:
        source = await stack.enter_async_context(sites.source())
        if kind == "kafka":
            source = await open_kafka_source(sites.there, None, unverified=False)
            stack.push_async_callback(source.close)
        await stack.enter_async_context(running(MirrorRunner(source, sites.target, options, sites.told.append)))
        await sites.target.remove_acls([removed])
        await sites.admin.add_acls([Acl(user, "write", "topic", prefix, prefixed=True, denies=True)])
        await sites.admin.create_topic(topic, 1)
        await poll_until(has_arrived)
    assert at_creation[topic] == {team, Acl(user, "write", "topic", topic, denies=True)}
    assert not [line for line in sites.told if "not mirrored" in line and prefix in line]
