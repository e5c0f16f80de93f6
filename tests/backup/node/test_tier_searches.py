"""The searches of a request run side by side, within a bound, and late ones do not cost the others' answers."""

import asyncio
from functools import partial
from types import SimpleNamespace

from penstock.node.partitions import TimestampAndOffset
from penstock.node.requests.offset_lookup import COMMITTED
from penstock.node.requests.tier_searches import AT_ONCE, MAX_LATE, TierSearches
from penstock.node.services.records.consumer_service import ConsumerService
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Reason
from penstock.v1 import consumer_service_pb2 as pb
from tests.waiting import until


class Location:
    """Searches wait for it until it is opened."""

    def __init__(self):
        self.opened, self.waiting, self.ended = asyncio.Event(), 0, 0

    async def search(self, number):
        self.waiting += 1
        try:
            await self.opened.wait()
        finally:
            self.waiting -= 1
        self.ended += 1
        if number == 3:
            raise PenstockError(Reason.NOT_LEADER, "it has moved")
        return number

    def searches(self, count):
        return [partial(self.search, number) for number in range(count)]


def shown(results):
    return [one.reason if isinstance(one, PenstockError) else one for one in results]


async def test_they_run_side_by_side_and_each_has_its_result():
    location = Location()
    running = asyncio.create_task(TierSearches().run(location.searches(100), 60))
    await until(lambda: location.waiting)
    assert location.waiting == AT_ONCE
    location.opened.set()
    assert shown(await running) == [0, 1, 2, Reason.NOT_LEADER, *range(4, 100)]


async def test_what_has_begun_goes_on_after_the_answer_within_a_bound():
    location, searches = Location(), TierSearches()

    async def quick():
        return "found"

    for _ in range(10):
        results = await searches.run([quick, *location.searches(100)], 0)
        assert shown(results) == ["found", *[Reason.LEADER_NOT_AVAILABLE] * 100]
    await until(lambda: location.waiting == MAX_LATE)
    location.opened.set()
    await until(lambda: not location.waiting)
    assert location.ended == MAX_LATE


async def test_a_slow_partition_does_not_cost_the_answers_of_the_others():
    location = Location()

    def leader_of(_topic_id, index):
        async def find_timestamp(*_):
            return TimestampAndOffset(index or await location.search(index), 0, 0)

        return SimpleNamespace(
            may_search_tier=lambda **_: index < 2, on_progress=lambda _: int, find_timestamp=find_timestamp
        )

    service = ConsumerService(SimpleNamespace(leader_of=leader_of), None)
    queries = [{"partition": index, "timestamp_ms": 0} for index in range(3)]
    request, context = pb.ListOffsetsRequest(queries=queries, isolation=COMMITTED), SimpleNamespace()
    context.time_remaining = lambda: 0.001
    late, *others = (await service.list_offsets(request, context)).results
    assert from_status(late.error).reason is Reason.LEADER_NOT_AVAILABLE
    assert [one.found.offset for one in others] == [1, 2]
    location.opened.set()
    await until(lambda: location.ended)
