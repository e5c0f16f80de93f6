"""Calls of Publish that share a batch, and what stays their own."""

import asyncio
from collections.abc import Awaitable
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.node.process.clock import loop_s
from penstock.node.services.records.shared_batches import (
    MAX_CALL_BYTES,
    NEAR_S,
    PublishBatch,
    PublishBatchAccumulator,
    Published,
    PublishPart,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import PartitionInfo, TopicConfig, TopicInfo
from penstock.v1 import producer_service_pb2 as pb

INFO = PartitionInfo(0, (1,), (1,), (), 1, 1, 0, 1)
TOPIC = TopicInfo(b"t" * 16, "t", TopicConfig(), (INFO, replace(INFO, partition=1)))
AFTER_ELECTION = replace(TOPIC, partitions=(replace(INFO, leader_epoch=2),))


class Call(asyncio.Future):
    """The offsets of a call with one part."""

    def placed(self, part, offset, is_duplicate):
        self.set_result(list(range(offset, offset + len(part.records))))

    def failed(self, part, error):
        self.set_exception(error)

    def cancel(self, msg=None):
        self.part.leave()
        return super().cancel(msg)


class Log:
    """Appends batches when it is told to."""

    def __init__(self) -> None:
        self.batches: list[list[bytes]] = []
        self.under_way: list[tuple[PublishBatch, list[bytes]]] = []
        self.refused: dict[bytes, PenstockError] = {}
        self.end = 0
        self.shared = PublishBatchAccumulator(self.append)

    def append(self, batch: PublishBatch) -> None:
        values = [record.value for record in batch.take()]
        if b"bug" in values:
            raise ZeroDivisionError
        self.batches.append(values)
        self.under_way.append((batch, values))
        batch.stop = lambda: self.under_way.remove((batch, values))

    def publish(self, *values: bytes, **more: Any) -> Call:
        """Begin a call in a list of its own."""
        call = self.enter(*values, **more)
        self.shared.begin()
        return call

    def enter(self, *values: bytes, topic: TopicInfo = TOPIC, deadline: float | None = None, **fields: Any) -> Call:
        records = [pb.PublishRecord(value=value) for value in values]
        request, call = pb.PublishRequest(topic="t", records=records, **{"partition": 0, **fields}), Call()
        size, deadline = request.ByteSize(), deadline or loop_s() + 600
        call.part = PublishPart(call, request, topic, request.partition, records, size, deadline)
        self.shared.add(call.part)
        return call

    async def answer(self) -> None:
        """Answer what is under way."""
        await settled()
        under_way, self.under_way = self.under_way, []
        for batch, values in under_way:
            refusals = [self.refused[value] for value in values if value in self.refused]
            batch.end(refusals[0] if refusals else Published(self.end, duplicate=False))
            self.end += 0 if refusals else len(values)
        await settled()


async def settled() -> None:
    """Let all tasks go on until they wait."""
    for _ in range(20):
        await asyncio.sleep(0)


async def refusal(call: Awaitable[Any]) -> Reason:
    with pytest.raises(PenstockError) as caught:
        await call
    return caught.value.reason


async def test_calls_that_come_while_a_batch_is_under_way_share_the_next_one() -> None:
    log = Log()
    calls = [log.publish(b"a"), log.publish(b"b", b"c"), log.publish(b"d")]
    await settled()
    assert log.batches == [[b"a"]], "the first call does not wait for others"
    await log.answer()
    assert log.batches == [[b"a"], [b"b", b"c", b"d"]]
    await log.answer()
    assert [await call for call in calls] == [[0], [1, 2], [3]]
    last = log.publish(b"e")
    await settled()
    assert log.batches[-1] == [b"e"], "nothing is under way any more"
    await log.answer()
    assert await last == [4]


async def test_the_calls_of_one_list_share_the_first_batch() -> None:
    log = Log()
    calls = [log.enter(b"a"), log.enter(b"b", partition=1), log.enter(b"c")]
    log.shared.begin()
    assert log.batches == [[b"a", b"c"], [b"b"]]
    await log.answer()
    assert [await call for call in calls] == [[0], [2], [1]]


async def test_a_partition_that_does_not_answer_holds_up_no_other() -> None:
    log = Log()
    stuck = [log.enter(b"stuck"), log.publish(b"a", partition=1), log.publish(b"behind")][::2]
    held = log.under_way.pop(0)
    later = log.publish(b"b", partition=1)
    await log.answer()
    await log.answer()
    assert await later == [1]
    assert not any(call.done() for call in stuck)
    log.under_way.append(held)
    log.shared.close()
    await asyncio.gather(*stuck, return_exceptions=True)


@pytest.mark.parametrize(
    "own", [{"partition": 1}, {"request_id": "1"}, {"expected_offset": 1}], ids=["partition", "request_id", "offset"]
)
async def test_calls_of_other_partitions_and_those_with_conditions_have_batches_of_their_own(own: Any) -> None:
    log = Log()
    calls = [log.publish(b"a"), log.publish(b"b", **own), log.publish(b"c", **own)]
    await settled()
    assert log.batches[:2] == [[b"a"], [b"b"]]
    await log.answer()
    await log.answer()
    assert log.batches == [[b"a"], [b"b"], [b"c"]]
    await asyncio.gather(*calls)


async def test_large_calls_do_not_wait() -> None:
    log = Log()
    calls = [log.publish(b"a"), log.publish(b"b" * MAX_CALL_BYTES)]
    await settled()
    assert len(log.batches) == 2
    await log.answer()
    await asyncio.gather(*calls)


async def test_what_waits_is_divided_into_batches_that_the_topic_takes() -> None:
    log = Log()
    small = replace(TOPIC, config=replace(TOPIC.config, max_batch_bytes=1024))
    calls = [log.publish(b"%3d" % number * 50, topic=small) for number in range(7)]
    await log.answer()
    assert [len(batch) for batch in log.batches] == [1, 3, 3]
    await log.answer()
    assert sorted([(await call)[0] for call in calls]) == list(range(7))


async def test_a_refused_call_does_not_make_others_fail() -> None:
    log = Log()
    log.refused[b"wrong"] = PenstockError(Reason.KEY_REQUIRED, "record 0 has no key")
    calls = [log.publish(b"a"), log.publish(b"b"), log.publish(b"wrong"), log.publish(b"c")]
    for _ in range(3):
        await log.answer()
    assert log.batches == [[b"a"], [b"b", b"wrong", b"c"], [b"b"], [b"wrong"], [b"c"]]
    assert [await calls[0], await calls[1], await calls[3]] == [[0], [1], [2]]
    assert await refusal(calls[2]) is Reason.KEY_REQUIRED


async def test_records_whose_fate_is_unknown_are_not_sent_again() -> None:
    log = Log()
    log.refused[b"b"] = PenstockError(Reason.OUTCOME_UNKNOWN, "the leader has changed")
    calls = [log.publish(b"a"), log.publish(b"b"), log.publish(b"c")]
    for _ in range(3):
        await log.answer()
    assert log.batches == [[b"a"], [b"b", b"c"]]
    assert [await refusal(call) for call in calls[1:]] == [Reason.OUTCOME_UNKNOWN] * 2


async def test_a_caller_that_leaves_takes_only_its_own_records_along() -> None:
    log = Log()
    calls = [log.publish(b"a"), log.publish(b"b"), log.publish(b"c")]
    await settled()
    calls[0].cancel()  # its batch is under way
    calls[1].cancel()  # it waits
    await settled()
    assert log.batches == [[b"a"], [b"c"]]
    await log.answer()
    assert await calls[2] == [0]


class Timers(dict[object, tuple[float, Any]]):
    """Timers that are set, and a time that passes when the test says so."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__()
        monkeypatch.setattr(asyncio.get_running_loop(), "call_at", self.call_at)

    def call_at(self, when: float, callback: Any, *arguments: Any) -> Any:
        key = object()
        self[key] = when, lambda: callback(*arguments)
        return SimpleNamespace(cancel=lambda: self.pop(key, None))

    def pass_until(self, now: float) -> None:
        while self and self[key := min(self, key=lambda key: self[key][0])][0] <= now:
            self.pop(key)[1]()


async def test_a_call_that_waits_too_long_is_not_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    log, timers = Log(), Timers(monkeypatch)
    calls = [log.publish(b"a"), log.publish(b"b", deadline=1.01), log.publish(b"c")]
    await settled()
    timers.pass_until(1.01)
    assert await refusal(calls[1]) is Reason.OVERLOADED
    await log.answer()
    assert log.batches == [[b"a"], [b"c"]]
    await log.answer()
    assert await calls[2] == [1]


async def test_the_deadline_of_a_call_that_was_sent_leaves_its_outcome_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    log, timers = Log(), Timers(monkeypatch)
    calls = [log.publish(b"a"), log.publish(b"b", deadline=1.01), log.publish(b"c")]
    await log.answer()
    assert log.batches == [[b"a"], [b"b", b"c"]]
    timers.pass_until(1.01)
    assert await refusal(calls[1]) is Reason.OUTCOME_UNKNOWN
    await log.answer()
    assert await calls[2] == [2]


async def test_calls_that_share_a_timer_end_each_at_its_own_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    log, timers = Log(), Timers(monkeypatch)
    deadlines = [1 + NEAR_S * share for share in (0.75, 0.0, 0.25, 0.25, 0.5)]
    first, calls = log.publish(b"a"), [log.publish(b"b", deadline=deadline) for deadline in deadlines]
    await settled()
    assert len(timers) == 2, "one is for the first call"
    for now in sorted({*deadlines, *(deadline - 0.001 for deadline in deadlines)}):
        timers.pass_until(now)
        await settled()
        assert [call.done() for call in calls] == [deadline <= now for deadline in deadlines]
    assert [await refusal(call) for call in calls] == [Reason.OVERLOADED] * len(calls)
    await log.answer()
    assert (await first, log.batches) == ([0], [[b"a"]])


async def test_no_timer_outlasts_the_calls_however_they_end(monkeypatch: pytest.MonkeyPatch) -> None:
    log, timers = Log(), Timers(monkeypatch)
    log.refused[b"wrong"] = PenstockError(Reason.KEY_REQUIRED, "record 0 has no key")
    values = b"first", b"leaves the queue", b"leaves the batch", b"wrong", b"right"
    calls = [log.publish(value, deadline=1 + number) for number, value in enumerate(values)]
    await settled()
    calls[1].cancel()
    await log.answer()
    calls[2].cancel()
    assert len(timers) == 2
    await log.answer()
    await log.answer()
    await asyncio.gather(*calls, return_exceptions=True)
    assert (calls[4].result(), timers) == ([1], {})


async def test_who_leaves_a_batch_that_is_under_way_does_not_shift_the_offsets_of_others() -> None:
    log = Log()
    calls = [log.publish(b"a"), log.publish(b"b", b"c"), log.publish(b"d")]
    await log.answer()
    calls[1].cancel()
    await log.answer()
    assert await calls[2] == [3]


async def test_a_new_leader_is_not_kept_waiting_by_the_former_one() -> None:
    log = Log()
    calls = [log.publish(b"a"), log.publish(b"b"), log.publish(b"c", topic=AFTER_ELECTION)]
    await settled()
    assert sorted(log.batches) == [[b"a"], [b"b"], [b"c"]]
    await log.answer()
    await asyncio.gather(*calls)


async def test_a_fault_is_told_to_everybody() -> None:
    log = Log()
    calls = [log.publish(b"a"), log.publish(b"bug"), log.publish(b"c")]
    await log.answer()
    assert [await calls[0], await refusal(calls[1]), await refusal(calls[2])] == [[0], Reason.INTERNAL, Reason.INTERNAL]


async def test_closing_ends_what_is_under_way() -> None:
    log = Log()
    calls = [log.publish(b"a"), log.publish(b"b")]
    await log.answer()
    calls.append(log.publish(b"c"))
    log.shared.close()
    assert [await refusal(call) for call in calls[1:]] == [Reason.OUTCOME_UNKNOWN, Reason.NOT_SERVING]
