"""Runs the cases that kombu has for all its transports with ours. kombu_suite.py copies this file beside them."""

import os
import uuid
from contextlib import suppress

import kombu.serialization  # it loads the entry point that names the transport, which a Connection alone does not
import pytest
from t.integration import common

LIVE, DEAD = (f"penstock://{os.environ[name]}" for name in ("LIVE_ADDRESS", "DEAD_ADDRESS"))

pytestmark = pytest.mark.flaky(reruns=2)
"""The cases wait only a second for a message. kombu runs them up to six times with its own transports."""


@pytest.fixture
def connection() -> kombu.Connection:
    return kombu.Connection(LIVE)


@pytest.fixture
def invalid_connection() -> kombu.Connection:
    return kombu.Connection(DEAD)


@pytest.fixture
def failover_connection() -> kombu.Connection:
    return kombu.Connection(f"{DEAD};{LIVE}")


class TestBasics(common.BasicFunctionality):
    pass


class TestExchanges(common.BaseExchangeTypes):
    pass


class TestTimeToLive(common.BaseTimeToLive):
    pass


class Draining(kombu.Connection):
    """The cases for priorities expect one call to deliver all messages. Ours delivers one, as that of Redis does."""

    def drain_events(self, **options: float) -> None:
        with suppress(TimeoutError):
            while True:
                super().drain_events(**options)


class TestPriorityAsWithRabbitMQ(common.BasePriority):
    PRIORITY_ORDER = "asc"  # the cases give their queues a `max_priority`

    @pytest.fixture
    def connection(self) -> kombu.Connection:
        return Draining(f"{LIVE}/{uuid.uuid4()}")


class TestPriorityAsWithRedis(common.BasePriority):
    PRIORITY_ORDER = "desc"

    @pytest.fixture
    def connection(self) -> kombu.Connection:
        return Draining(f"{LIVE}/{uuid.uuid4()}", transport_options={"priority_steps": list(range(10))})


class TestMessage(common.BaseMessage):
    pass


class TestEventLoop(common.BaseEventLoop):
    pass


class TestFailover(common.BaseFailover):
    pass
