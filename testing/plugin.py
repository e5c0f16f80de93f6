"""The pytest plugin, whose fixtures give tests a running broker. pytest loads it wherever Penstock is installed."""

from collections.abc import Iterator

import pytest

from penstock.testing.broker import LocalBroker

AUTO_CREATE_TOPICS = "penstock_auto_create_topics"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the broker's option for pytest's configuration file."""
    text = "penstock_broker creates a topic when a client of Kafka first names it"
    parser.addini(AUTO_CREATE_TOPICS, text, type="bool", default=False)


@pytest.fixture(scope="session")
def penstock_broker(pytestconfig: pytest.Config) -> Iterator[LocalBroker]:
    """A broker for all tests of the session. With pytest-xdist each worker has its own."""
    with LocalBroker(auto_create_topics=pytestconfig.getini(AUTO_CREATE_TOPICS)) as broker:
        yield broker


@pytest.fixture
def penstock_topic(penstock_broker: LocalBroker) -> str:
    """The name of a new topic with one partition."""
    return penstock_broker.new_topic()
