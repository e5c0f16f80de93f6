"""What a single record costs between a node's transport and its partition. It is a count, so no load changes it."""

import pytest
import uvloop

from benchmarks.requests.request_path import WAYS, cost

pytestmark = pytest.mark.long


@pytest.mark.parametrize(("way", "most"), [("Publish", 40), ("Kafka's protocol", 135)])
def test_a_record_of_128_senders_takes_few_calls_of_python_functions(way: str, most: int) -> None:
    assert 0 < uvloop.run(cost(WAYS[way], senders=128, rounds=10, counts=True)) <= most
