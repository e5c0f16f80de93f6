"""A plugin for Celery's tests, which runs only a part of them. Most of their time is waiting."""

import pytest

TIMEOUT_S = 300
"""As Celery gives most of them. Some wait for minutes, to see that something does not happen."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", default="1/1", help="I/N: every Nth test, from the Ith on")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    part, parts = map(int, config.option.part.split("/"))
    items[:] = items[part - 1 :: parts]
    for item in items:
        item.add_marker(pytest.mark.timeout(TIMEOUT_S))
