"""Keeps what one test leaves open from failing another.

A ResourceWarning is an error here, in whichever test the garbage collector happens to run. aiokafka and kafka-python
leave sockets open after TLS or a failed connection, so such tests are marked LEAVES_SOCKETS_OPEN. They cannot collect
them themselves: log records hold them, by the tracebacks of exceptions, until pytest has reported the test.
"""

import gc
import warnings
from collections.abc import Generator

import pytest

LEAVES_SOCKETS_OPEN = pytest.mark.filterwarnings("ignore::ResourceWarning")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Collect the garbage of a marked test when pytest has let go of it."""
    result = yield
    if LEAVES_SOCKETS_OPEN.mark in item.iter_markers():
        with warnings.catch_warnings(action="ignore", category=ResourceWarning):
            gc.collect()
    return result
