"""Runs the cases that kombu has for all its transports with ours. kombu_suite.py copies this file beside them."""

import os

import kombu
import pytest
from t.integration import common

TRANSPORT = "penstock.client.celery:Transport"
LIVE, DEAD = (f"penstock://{os.environ[name]}" for name in ("LIVE_ADDRESS", "DEAD_ADDRESS"))

pytestmark = pytest.mark.flaky(reruns=2)
"""The cases wait only a second for a message. kombu runs them up to six times with its own transports."""


@pytest.fixture
def connection() -> kombu.Connection:
    return kombu.Connection(LIVE, transport=TRANSPORT)


@pytest.fixture
def invalid_connection() -> kombu.Connection:
    return kombu.Connection(DEAD, transport=TRANSPORT)


@pytest.fixture
def failover_connection() -> kombu.Connection:
    return kombu.Connection(f"{DEAD};{LIVE}", transport=TRANSPORT)


class TestBasics(common.BasicFunctionality):
    pass


class TestExchanges(common.BaseExchangeTypes):
    pass


class TestTimeToLive(common.BaseTimeToLive):
    pass


class TestPriority(common.BasePriority):
    PRIORITY_ORDER = "desc"  # 0 is the highest, as with Redis


class TestMessage(common.BaseMessage):
    pass


class TestEventLoop(common.BaseEventLoop):
    pass


class TestFailover(common.BaseFailover):
    pass
