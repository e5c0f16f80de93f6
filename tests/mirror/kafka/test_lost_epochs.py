"""Rule 61 with a leader that lacks the epoch which was read last. Penstock's answers are changed into Kafka's."""

import asyncio
import struct
from types import SimpleNamespace

import pytest

from penstock.cli.mirror.clusters import open_source
from penstock.cli.mirror.source_options import SourceOptions
from penstock.client.tasks import end_tasks
from penstock.mirror.kafka import lost_epochs, messages
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.source import SourceFaultKind
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TopicSelection
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.mirror.kafka.real import described, eventually, opened
from tests.mirror.kafka.test_refusals import change_answers
from tests.mirror.reading import answer, at, inspected, values_of

pytestmark = pytest.mark.long

READ_LAST, COPY_END = 1, 3


class NewReplica:
    """It has epoch 0 up to `end`, and then its own. Of its batches it has those in `epochs`, by offset."""

    def __init__(self, monkeypatch):
        self.epoch, self.end, self.epochs = 2, COPY_END, {0: 0, 3: 2}
        self._asked = {}
        encode = messages.Api.encode
        monkeypatch.setattr(messages.Api, "encode", lambda api, n, one, *more: encode(api, n, self._ask(one), *more))
        change_answers(monkeypatch, messages.METADATA, self._metadata)
        change_answers(monkeypatch, messages.OFFSET_FOR_LEADER_EPOCH, self._epoch_end)
        change_answers(monkeypatch, messages.FETCH, self._fetch)

    def _ask(self, fields):
        for one in (one for topic in fields.get("topics") or () for one in topic.get("partitions", ())):
            self._asked |= one
            one.update({key: 0 for key in one if key.endswith("_epoch")})
        return fields

    def _metadata(self, response):
        for one in (one for topic in response.topics for one in topic.partitions):
            one.leader_epoch = self.epoch

    def _epoch_end(self, response):
        (one,) = response.topics[0].partitions
        one.leader_epoch, one.end_offset = 0, self.end

    def _fetch(self, response):
        (one,) = response.responses[0].partitions
        data, one.records = bytes(one.records or b""), b""
        if self._asked["last_fetched_epoch"] == READ_LAST:
            one.error_code, data = messages.ErrorCode.OFFSET_OUT_OF_RANGE, b""
        while data:
            offset, length = struct.unpack_from(">qi", data)
            if offset in self.epochs:
                one.records += data[:12] + struct.pack(">i", self.epochs[offset]) + data[16 : 12 + length]
            data = data[12 + length :]


async def copied(penstock, target, policy):
    """Return a topic with the keys a, b, b, b. The copy, in the same cluster, has the first three."""
    name = penstock.new_topic(settings={"cleanup.policy": policy, "min.compaction.lag.ms": "3600000"})
    producer = penstock.producer()
    for key in (b"a", b"b", b"b"):
        penstock.write(name, [b"copied"], producer, key=key)
    async with opened(penstock.bootstrap) as source:
        topic, here = await described(source, name), f"{name}-copy"
        runner = MirrorRunner(source, target, MirrorOptions(TopicSelection([name], renames={name: here})), print)
        task = asyncio.create_task(runner.run())
        try:
            copy = await described(source, here)
            await eventually(lambda: inspected(source, at(copy)), lambda read: read.bounds == (0, 3, 3))
        finally:
            await end_tasks([task])
    penstock.write(name, [b"new"], producer, key=b"b")
    return topic


@pytest.fixture(scope="module")
def topics():
    return {}


@pytest.fixture
async def site(penstock, topics, monkeypatch, request):
    policy = getattr(request, "param", "compact")
    async with MirrorTarget(penstock.bootstrap) as target:
        if policy not in topics:
            topics[policy] = await copied(penstock, target, policy)
        replica = NewReplica(monkeypatch)
        async with open_source(None, SourceOptions(from_kafka=penstock.bootstrap), target) as found:
            yield SimpleNamespace(source=found.records, replica=replica, end=at(topics[policy], COPY_END, READ_LAST))


async def test_rule_61_a_copy_goes_on_if_compaction_has_emptied_its_epoch(site):
    assert "compares its records" in (await site.source.inspect([site.end]))[0].fault.message
    assert (await inspected(site.source, site.end)).bounds == (0, 4, 4)
    assert values_of((await answer(site.source, site.end)).batches) == [(3, b"new")]


@pytest.mark.parametrize(
    ("site", "end", "epochs"),
    [
        pytest.param("compact", 3, {3: 2}, id="a copied key is lost"),
        pytest.param("compact", 2, {0: 0, 3: 2}, id="the log was cut"),
        pytest.param("compact", 4, {0: 0, 3: 0}, id="the older epoch goes on"),
        pytest.param("delete", 3, {0: 0, 3: 2}, id="no compaction"),
    ],
    indirect=["site"],
)
async def test_rule_61_a_lost_epoch_that_compaction_does_not_explain_is_a_divergence(site, end, epochs):
    site.replica.end, site.replica.epochs = end, epochs
    found = await answer(site.source, site.end)
    assert (found.fault and found.fault.kind, list(found.batches)) == (SourceFaultKind.DIVERGED, [])


async def test_rule_61_a_comparison_does_not_hold_for_the_next_leader(site):
    assert (await inspected(site.source, site.end)).fault is None
    site.replica.epoch, site.replica.epochs = 3, {3: 3}
    assert (await inspected(site.source, site.end)).fault.kind is SourceFaultKind.DIVERGED


@pytest.mark.deliberate_bug
async def test_mutant_that_compares_nothing_joins_two_histories(site, monkeypatch):
    monkeypatch.setattr(
        lost_epochs.LostEpochJudge, "start_comparison", lambda judge, one, _: judge._verdicts.setdefault(one)
    )
    with pytest.raises(AssertionError):
        await test_rule_61_a_lost_epoch_that_compaction_does_not_explain_is_a_divergence(site, 3, {3: 2})


async def test_a_comparison_that_fails_says_why_and_is_repeated(site, monkeypatch):
    async def refuse(*_):
        raise PenstockError(Reason.OVERLOADED, "too busy")

    with monkeypatch.context() as patch:
        patch.setattr(lost_epochs, "pairs_of", refuse)
        await eventually(lambda: site.source.inspect([site.end]), lambda reads: "too busy" in reads[0].fault.message)
    assert (await inspected(site.source, site.end)).fault is None
