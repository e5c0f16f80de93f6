"""Calls that are made while another task closes their client."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from penstock.client import Admin, ClientClosedError, OutcomeUnknownError
from penstock.protocol.reasons import Reason
from tests.client.reference_server import Cluster
from tests.waiting import until

pytestmark = pytest.mark.long


def describe(admin: Admin) -> Coroutine[Any, Any, object]:
    return admin.describe_topic("orders")


def create(admin: Admin) -> Coroutine[Any, Any, object]:
    return admin.create_topic("orders")


@pytest.mark.parametrize(("call", "error"), [(describe, ClientClosedError), (create, OutcomeUnknownError)])
async def test_a_call_that_is_not_answered_says_that_its_client_was_closed(
    cluster: Cluster, call: Callable[[Admin], Coroutine[Any, Any, object]], error: type[Exception]
) -> None:
    """Not CancelledError: nobody has cancelled the task."""
    admin = Admin(cluster.bootstrap())
    await admin.open()
    cluster.gate.clear()
    calling = asyncio.create_task(call(admin))
    await until(lambda: cluster.arrived > 0)
    await admin.close()
    with pytest.raises(error, match="closed"):
        await calling


async def test_a_call_that_tries_again_ends_when_its_client_is_closed(cluster: Cluster) -> None:
    admin = Admin(cluster.bootstrap())
    await admin.open()
    cluster.unary_faults += [Reason.NOT_SERVING] * 1_000
    calling = asyncio.create_task(describe(admin))
    await until(lambda: cluster.arrived > 1)
    await admin.close()
    with pytest.raises(ClientClosedError):
        await calling
