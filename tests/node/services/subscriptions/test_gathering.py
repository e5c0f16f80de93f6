"""When the next response waits for more records."""

import asyncio
from typing import Any

import pytest

from penstock.client.records import Record
from penstock.node.services.subscriptions.deliveries import MOST_S, STEP_S, gathering_s
from penstock.node.services.subscriptions.subscription import SubscriberAckHandler


@pytest.mark.parametrize(
    ("unacknowledged", "fetched", "most", "expected"),
    [
        (0, 1, 500, 0),
        (1, 1, 500, STEP_S),
        (1, 0, 500, STEP_S),
        (3, 1, 500, 3 * STEP_S),
        (1000, 1, 500, MOST_S),
        (3, 500, 500, 0),
        (3, 0, 1, 0),
    ],
)
def test_records_gather_while_the_client_is_busy_and_not_all_of_a_response_is_there(
    unacknowledged: int, fetched: int, most: int, expected: float
) -> None:
    assert gathering_s(unacknowledged, fetched, most) == expected


class Group:
    """A reader whose commits succeed."""

    def drive(self, _: object) -> None: ...

    async def commit(self, _: object) -> None: ...


async def test_the_wait_ends_when_everything_is_acknowledged() -> None:
    group: Any = Group()
    made = SubscriberAckHandler(group, 10_000, 60_000, lambda: 0)
    numbers = [made.sent([Record("orders", 0, offset, 0, None, b"v", (), 1)]) for offset in range(2)]
    assert made.responses == 2
    waiting = asyncio.create_task(made.wait_until_complete(3600))
    for number in numbers:
        await asyncio.sleep(0)
        assert not waiting.done()
        await made.acknowledge(number, all_before=False)
    await waiting
    assert made.responses == 0
    await made.wait_until_complete(3600)  # nothing to wait for
