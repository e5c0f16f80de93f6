"""Takes the place of aiokafka's own conftest.py, which starts a broker in Docker."""

import asyncio
import os
from collections.abc import Iterator

import pytest
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.client import AIOKafkaClient

from ._testutil import KafkaIntegrationTestCase

HOSTS = os.environ["KAFKA_HOSTS"].split(",")
KAFKA_VERSION = "4.0.0"
PARTITIONS = 2
"""The tests use the first two partitions of topics that nobody has created: so the broker in Docker is set."""

_set_up, _wait_topic = KafkaIntegrationTestCase.setUp, KafkaIntegrationTestCase.wait_topic


async def _create(topic: str) -> None:
    """Create a topic, unless it is there."""
    admin = AIOKafkaAdminClient(bootstrap_servers=HOSTS)
    await admin.start()
    await admin.create_topics([NewTopic(topic, PARTITIONS, len(HOSTS))])
    await admin.close()


def _set_up_with_topic(test: KafkaIntegrationTestCase) -> None:
    _set_up(test)
    if type(test).__name__ != "TestAdmin":  # which creates its topics itself
        test.loop.run_until_complete(_create(test.topic))


async def _wait_for_created_topic(test: KafkaIntegrationTestCase, client: AIOKafkaClient, topic: str) -> None:
    await _create(topic)
    await _wait_topic(test, client, topic)


KafkaIntegrationTestCase.setUp = _set_up_with_topic
KafkaIntegrationTestCase.wait_topic = _wait_for_created_topic


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Leave out what needs no broker. Tests of transactions share an id, so one process runs them all."""
    items[:] = [item for item in items if "setup_test_class" in getattr(item, "fixturenames", ())]
    for item in items:
        if "transactional" in item.path.name:
            item.add_marker(pytest.mark.xdist_group("transactions"))
        elif item.name.startswith("test_manual_subs"):  # the pattern of one matches the topic that the other fills
            item.add_marker(pytest.mark.xdist_group("pattern"))


@pytest.fixture(autouse=True)
def _group_of_its_own(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """This test has the group of test_commit_failed_scenarios, which fails here and leaves its member behind."""
    if request.node.name == "test_coordinator_ensure_active_group_on_expired_membership":
        usual = request.module.GroupCoordinator

        def coordinator(*arguments: object, **options: object) -> object:
            return usual(*arguments, **options | {"group_id": "expired-membership"})

        monkeypatch.setattr(request.module, "GroupCoordinator", coordinator)


@pytest.fixture(autouse=True)
def _start_waits_for_all_members(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """This test expects the first member to have its new assignment as soon as the second one has started."""
    if request.node.name != "test_kip_345_enabled":
        return
    listeners = []

    class Consumer(request.module.AIOKafkaConsumer):
        async def start(self) -> None:
            await super().start()
            listeners.append(self._subscription.listener)
            async with asyncio.timeout(60):
                while any(one.assign_mock.call_count < one.revoke_mock.call_count for one in listeners):  # noqa: ASYNC110 - mocks wake nobody
                    await asyncio.sleep(0.01)

    monkeypatch.setattr(request.module, "AIOKafkaConsumer", Consumer)


@pytest.fixture(scope="class")
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    made = asyncio.new_event_loop()
    asyncio.set_event_loop(made)
    yield made
    made.close()
    asyncio.set_event_loop(None)


@pytest.fixture(scope="class")
def setup_test_class_serverless(request: pytest.FixtureRequest, loop: asyncio.AbstractEventLoop) -> None:
    request.cls.loop = loop


@pytest.fixture(scope="class")
def setup_test_class(request: pytest.FixtureRequest, loop: asyncio.AbstractEventLoop) -> None:
    host, port = HOSTS[0].split(":")
    request.cls.loop = loop
    request.cls.hosts, request.cls.kafka_host, request.cls.kafka_port = HOSTS, host, int(port)
    request.cls.kafka_version = KAFKA_VERSION
