"""A source that refuses one topic, one batch or the login. Penstock's answers are changed into those of Kafka."""

import asyncio

import pytest

from penstock.mirror.errors import MirrorError
from penstock.mirror.kafka import connection, messages, reader, topics
from penstock.mirror.kafka.login import Login
from tests.mirror.kafka.real import described, eventually, opened
from tests.mirror.reading import MIB, at, values_of

pytestmark = pytest.mark.long


def change_answers(monkeypatch, api, change):
    decode = messages.Api.decode

    def changed(self, *arguments):
        response = decode(self, *arguments)
        if self is api:
            change(response)
        return response

    monkeypatch.setattr(messages.Api, "decode", changed)


@pytest.mark.parametrize(("code", "words"), [(29, "DESCRIBE_CONFIGS"), (-1, "tells no settings")])
async def test_settings_that_cannot_be_read_are_a_problem_of_their_topic(penstock, monkeypatch, code, words):
    closed, other = penstock.new_topic(2), penstock.new_topic()

    def deny(response):
        for result in (one for one in response.results if one.resource_name == closed):
            result.error_code, result.configs = code, []

    change_answers(monkeypatch, messages.DESCRIBE_CONFIGS, deny)
    async with opened(penstock.bootstrap) as source:
        found = (await source.describe({closed, other}.__contains__)).topics
    assert (words in found[closed].problem, found[closed].partitions, found[other].problem) == (True, 2, "")


async def test_no_record_of_a_format_without_timestamps_is_too_old(penstock, monkeypatch):
    codes = [messages.ErrorCode.OFFSET_NOT_AVAILABLE, messages.ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT]

    def refuse(response):
        (one,) = response.topics[0].partitions
        one.error_code, one.offset = codes.pop(), -1

    change_answers(monkeypatch, messages.LIST_OFFSETS, refuse)
    async with opened(penstock.bootstrap) as source:
        partition = at(await described(source, penstock.new_topic())).partition
        assert await source.offsets_at([partition], 1) == {partition: 0}
        with pytest.raises(MirrorError, match="OFFSET_NOT_AVAILABLE"):
            await source.offsets_at([partition], 1)


async def test_a_batch_above_the_quota_is_named_and_holds_up_no_other_partition(penstock, monkeypatch):
    """Kafka answers without any partition if the answer would exceed the quota."""
    names, quota = [penstock.new_topic() for _ in range(3)], [50_000]
    idle, big, small = names
    penstock.write(big, [bytes(100_000)])
    penstock.write(small, [b"a"])

    def throttle(response):
        if sum(len(one.records or b"") for topic in response.responses for one in topic.partitions) > quota[0]:
            response.responses, response.throttle_time_ms = [], 20

    change_answers(monkeypatch, messages.FETCH, throttle)
    monkeypatch.setattr(reader, "QUOTA_WINDOW_S", 0.2)
    monkeypatch.setattr(reader, "OVER_QUOTA_PAUSE_S", 1.0)
    async with opened(penstock.bootstrap) as source, asyncio.timeout(20):
        positions, faults, values = [at(await described(source, name)) for name in names], {}, {}
        await source.inspect(positions)

        async def fetch():
            for read in await source.fetch(1, positions, MIB, 50):
                name = read.position.partition.topic
                if read.fault:
                    faults[name] = read.fault.message
                elif read.batches:
                    values[name] = values_of(read.batches)
                    positions.remove(read.position)
            return values

        assert await eventually(fetch) == {small: [(0, b"a")]}
        assert (idle in faults, "consumer_byte_rate" in faults[big]) == (False, True)
        quota[0] = MIB
        await eventually(fetch, lambda found: big in found)


async def test_small_batches_are_not_blamed_for_a_quota_that_their_answer_exceeds(penstock, monkeypatch):
    name = penstock.new_topic()
    for _ in range(8):
        penstock.write(name, [bytes(1_000)])

    def throttle(response):
        if sum(len(one.records or b"") for topic in response.responses for one in topic.partitions) > 3_000:
            response.responses, response.throttle_time_ms = [], 20

    change_answers(monkeypatch, messages.FETCH, throttle)
    monkeypatch.setattr(reader, "QUOTA_WINDOW_S", 0.03)
    async with opened(penstock.bootstrap) as source, asyncio.timeout(60):
        position = at(await described(source, name))
        while position.offset < 8:
            for read in await source.fetch(1, [position], MIB, 50):
                assert read.fault is None
                position = position._replace(offset=position.offset + len(read.batches))


async def test_partitions_above_the_quota_wait_for_no_throttle_and_hold_up_nobody(penstock, monkeypatch):
    """The throttle is longer than the test's patience. It holds for the connection alone."""
    *large, small = names = [penstock.new_topic() for _ in range(4)]
    for name in names:
        penstock.write(name, [bytes(10 if name == small else 10_000)])
    refused = []

    def throttle(response):
        if sum(len(one.records or b"") for topic in response.responses for one in topic.partitions) > 5_000:
            response.responses, response.throttle_time_ms = [], 200_000
            refused.append(response)

    change_answers(monkeypatch, messages.FETCH, throttle)
    async with opened(penstock.bootstrap) as source:
        positions = [at(await described(source, name)) for name in names]

        async def fetch():
            return {read.position.partition.topic: read for read in await source.fetch(1, positions, MIB, 50)}

        found = await eventually(fetch, lambda found: small in found)
        assert (values_of(found[small].batches), len(refused)) == ([(0, bytes(10))], 1 + len(large))
        assert all("consumer_byte_rate" in found[name].fault.message for name in large)
        for position in positions[:-1]:  # their pause is over, and a new attempt is one request
            source._reader._progress[position.partition].paused_until_s = 1e-9
        await eventually(fetch, lambda found: small in found)
        assert len(refused) == 1 + 2 * len(large)


def as_kafka_3(monkeypatch):
    version = connection.Connection.version
    monkeypatch.setattr(
        connection.Connection, "version", lambda self, api: 0 if api is messages.FETCH_0 else version(self, api)
    )


async def test_a_broker_that_knows_no_topics_yet_is_asked_again(penstock, monkeypatch):
    name, empty = penstock.new_topic(), []

    def forget(response):
        if response.topics and empty:
            response.topics = empty.pop()

    as_kafka_3(monkeypatch)
    change_answers(monkeypatch, messages.METADATA, forget)
    monkeypatch.setattr(topics, "PAUSE_S", 0)
    monkeypatch.setattr(topics, "EMPTY_ATTEMPTS", 5)
    async with opened(penstock.bootstrap) as source:
        for answers, left, expected in [(4, 0, [name]), (9, 4, []), (9, 8, []), (0, 0, [name]), (4, 0, [name])]:
            empty[:] = [[]] * answers
            assert (list((await source.describe({name}.__contains__)).topics), len(empty)) == (expected, left)


@pytest.mark.parametrize("case", ["gap", "not compacted", "other server", "throttled", "after records"])
async def test_rule_60_only_kafkas_first_empty_answer_proves_that_the_last_batch_is_gone(penstock, monkeypatch, case):
    busy = penstock.new_topic()
    name = penstock.new_topic(settings={} if case == "not compacted" else {"cleanup.policy": "compact"})
    penstock.write(busy, [b"a"])
    penstock.write(name, [b"a", b"b", b"c"], key=b"k")

    def compact(response):
        response.responses[-1].partitions[0].records = b""
        response.throttle_time_ms = int(case == "throttled")

    if case != "other server":
        as_kafka_3(monkeypatch)
    change_answers(monkeypatch, messages.FETCH, compact)
    async with opened(penstock.bootstrap) as source:
        positions = [at(await described(source, busy), int(case != "after records")), at(await described(source, name))]
        *_, read = await source.fetch(1, positions, MIB, 0)
    assert [(one.last_offset, one.leader_epoch) for one in read.batches] == ([(2, 0)] if case == "gap" else [])
    assert values_of(read.batches) == []
    assert bool(read.fault and "write one more record" in read.fault.message) == (case == "other server")


@pytest.mark.deliberate_bug
async def test_mutant_that_believes_every_server_fills_offsets_that_have_records(penstock, monkeypatch):
    as_kafka_3(monkeypatch)
    with pytest.raises(AssertionError):
        await test_rule_60_only_kafkas_first_empty_answer_proves_that_the_last_batch_is_gone(
            penstock, monkeypatch, "other server"
        )


async def test_a_refused_login_is_not_repeated_at_once(penstock, monkeypatch):
    attempts = []

    async def refuse(_, address):
        attempts.append(address)
        raise MirrorError("it refused the user")

    async with opened(penstock.bootstrap) as source:
        monkeypatch.setattr(Login, "connect", refuse)
        for one in list(source._cluster.brokers._open):
            one.close()
        for _ in range(3):
            with pytest.raises(MirrorError, match="refused the user"):
                await source.describe(lambda _: True)
    assert len(attempts) == len(set(attempts))
