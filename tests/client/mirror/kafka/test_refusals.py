"""A source that refuses one topic, one batch or the login. Penstock's answers are changed into those of Kafka."""

import asyncio

import pytest

from penstock.client.mirror.errors import MirrorError
from penstock.client.mirror.kafka import messages, reader
from penstock.client.mirror.kafka.login import Login
from tests.client.mirror.kafka.real import described, eventually, opened
from tests.client.mirror.reading import MIB, at, values_of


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
        topics = (await source.describe({closed, other}.__contains__)).topics
    assert (words in topics[closed].problem, topics[closed].partitions, topics[other].problem) == (True, 2, "")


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


async def test_partitions_above_the_quota_pause_together(penstock, monkeypatch):
    """Each by itself, some would always be trying, and the others of their broker would starve."""
    names, answers = [penstock.new_topic() for _ in range(2)], []
    for name in names:
        penstock.write(name, [b"too large"])

    def throttle(response):
        answers.append(response)
        response.responses, response.throttle_time_ms = [], 1

    change_answers(monkeypatch, messages.FETCH, throttle)
    monkeypatch.setattr(reader, "QUOTA_WINDOW_S", 0)
    monkeypatch.setattr(reader, "OVER_QUOTA_PAUSE_S", -1)
    async with opened(penstock.bootstrap) as source, asyncio.timeout(60):
        positions = [at(await described(source, name)) for name in names]

        async def faults():
            return [read for read in await source.fetch(1, positions, MIB, 50) if read.fault]

        for _ in names:
            await eventually(faults)
        monkeypatch.setattr(reader, "OVER_QUOTA_PAUSE_S", 600)
        await eventually(faults)
        answers.clear()
        assert (len(await faults()), answers) == (2, [])


async def test_a_refused_login_is_not_repeated_at_once(penstock, monkeypatch):
    attempts = []

    async def refuse(_, address):
        attempts.append(address)
        raise MirrorError("it refused the user")

    async with opened(penstock.bootstrap) as source:
        monkeypatch.setattr(Login, "connect", refuse)
        for connection in list(source._cluster.brokers._open):
            connection.close()
        for _ in range(3):
            with pytest.raises(MirrorError, match="refused the user"):
                await source.describe(lambda _: True)
    assert len(attempts) == len(set(attempts))
