"""Why `topic describe` says that replicas are not in sync."""

from types import SimpleNamespace
from typing import Any

import pytest

from penstock.cli.topics.topic import MissingReplicas, missing_replicas
from penstock.client import BrokerDescription, PartitionDescription, UnavailableError
from penstock.protocol.reasons import Reason

pytestmark = pytest.mark.long


def broker(*, fenced: bool = False, store: str = "ok") -> BrokerDescription:
    return BrokerDescription(3, "h", 1, "", 7, fenced, "commit", voter=True, version="0.4.0", store_state=store)


async def missing(third: BrokerDescription | None, leaders: tuple[int | None, ...]) -> MissingReplicas:
    """Node 3 lacks all partitions. None: the nodes cannot be listed."""

    async def list_brokers() -> list[BrokerDescription]:
        if third is None:
            raise UnavailableError(Reason.NOT_SERVING, "no answer")
        return [third]

    partitions = [PartitionDescription(at, leader, 0, 0, (1, 3), (1,), ()) for at, leader in enumerate(leaders)]
    admin: Any = SimpleNamespace(list_brokers=list_brokers)
    topic: Any = SimpleNamespace(topic_id=b"t", partitions=partitions)
    (found,) = (await missing_replicas(admin, [topic]))[b"t"]
    return found


FULL = "node 3 is full: 2 partitions will have a replica there as soon as it has space"
IF = "; if that lasts, `penstock cluster health` says why"
DOWN = "node 3 is down: 2 partitions will have a replica there as soon as it is back"


@pytest.mark.parametrize(
    ("third", "leaders", "cause", "line"),
    [
        (broker(store="full"), (1, 1), "full", FULL),
        (broker(store="full", fenced=True), (1, 1), "down", DOWN),
        (broker(store="nearly-full"), (1, 1), "catching-up", f"node 3 runs, but is behind in 2 partitions{IF}"),
        (broker(), (None, None), "no-leader", "node 3 cannot catch up with 2 partitions without a leader"),
        (
            broker(),
            (1, None),
            "catching-up",
            f"node 3 runs, but is behind in 1 partition, and 1 more has no leader{IF}",
        ),
        (None, (1, 1), None, "node 3 is not in sync with 2 partitions; `penstock cluster health` says why"),
    ],
)
async def test_the_cause_that_holds_is_named(
    third: BrokerDescription | None, leaders: tuple[int | None, ...], cause: str | None, line: str
) -> None:
    found = await missing(third, leaders)
    assert found.line() == line
    assert found.document() == {"node_id": 3, "partitions": [0, 1], "down": cause == "down", "cause": cause}
