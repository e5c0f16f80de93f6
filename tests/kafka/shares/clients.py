"""The share consumers of Java, franz-go and confluent-kafka, unchanged, on three nodes, also while one is killed.

`make suites SUITES=share-consumers` runs these tests.
"""

import asyncio
import contextlib
import sys
from collections import Counter

import pytest

from tests.cluster.queues.queueing import raw_queue, seconds
from tests.kafka.clients import programs
from tests.kafka.clients.java import Java

pytestmark = programs.FETCHES
PARTITIONS = 6
LEASE_S = 5
ALL_MODES = [f"{one},{other}" for one in ("implicit", "explicit") for other in ("batch_optimized", "record_limit")]


@pytest.fixture(scope="module")
def commands(tmp_path_factory):
    return {
        "java": [*programs.java(), "-XX:TieredStopAtLevel=1", str(programs.HERE / "ShareWorkers.java")],
        "franz-go": programs.go_program("share", tmp_path_factory.mktemp("go")),
        "confluent": [sys.executable, str(programs.HERE / "share_program.py")],
    }


class Workers:
    """A program with a share consumer for each of these modes."""

    def __init__(self, stack, command, queue, folder, modes):
        folder.mkdir(exist_ok=True)
        self._log, self._stop = folder / "log", folder / "stop"
        arguments = [queue.cluster.bootstrap, queue.name, queue.topic, str(self._stop), *modes]
        self._process = stack.enter_context(programs.running([*command, *arguments], self._log))

    def lines(self, word):
        assert self._process.poll() in {None, 0}
        return [line.split()[1:] for line in self._log.read_text().splitlines() if line.startswith(word)]

    def deliveries(self):
        return Counter((value, int(count)) for value, count in self.lines("took "))

    async def close(self):
        self._stop.touch()
        assert await asyncio.to_thread(self._process.wait, programs.WAIT_TIMEOUT_S) == 0
        assert "Traceback" not in self._log.read_text()


async def send(queue, values):
    for partition in range(PARTITIONS):
        await queue.send(*(value.encode() for value in values[partition::PARTITIONS]), partition=partition)


@pytest.mark.parametrize("client", ["java", "franz-go", "confluent"])
async def test_each_job_is_settled_as_the_program_says(kafka, commands, tmp_path, client):
    values = [f"{kind}-{number}" for number in range(200) for kind in ("good", "good-too", "later", "later-too", "bad")]
    async with raw_queue(kafka, PARTITIONS) as queue:
        with contextlib.ExitStack() as stack:
            workers = Workers(stack, commands[client], queue, tmp_path, ALL_MODES[2:])
            await send(queue, values)
            await queue.until(done=800, given_up=200, open=0, expired=0)
            await workers.close()
            again = [(value, 2) for value in values if value.startswith("later")]
            assert workers.deliveries() == Counter([*((value, 1) for value in values), *again])
            assert workers.lines("refused") == []


@pytest.mark.parametrize("client", ["java", "franz-go"])
async def test_a_job_that_is_renewed_outlasts_its_lease(kafka, commands, tmp_path, client):
    async with raw_queue(kafka, lease=seconds(LEASE_S)) as queue:
        with contextlib.ExitStack() as stack:
            workers = Workers(stack, commands[client], queue, tmp_path, ALL_MODES[2:])
            await queue.send(b"slow")
            await queue.until(done=1, expired=0)
            await workers.close()
            assert workers.deliveries() == {("slow", 1): 1}


async def test_java_puts_back_what_it_has_when_it_closes(kafka, commands, tmp_path):
    async with raw_queue(kafka, lease=seconds(600)) as queue:
        with contextlib.ExitStack() as stack:
            workers = Workers(stack, commands["java"], queue, tmp_path, ALL_MODES[2:3])
            await queue.send(b"slow")
            await asyncio.to_thread(programs.until, workers.deliveries)
            await workers.close()
            await queue.until(put_back=1, leased=0)


@pytest.mark.own_cluster
async def test_all_clients_in_one_queue_survive_the_loss_of_each_node(kafka, commands, tmp_path):
    def has_taken(program, values):
        return any(value in values for value, _ in program.deliveries())

    async def until_each_has_worked():
        first = len(sent)
        async with asyncio.timeout(programs.WAIT_TIMEOUT_S):
            while not all(has_taken(program, set(sent[first:])) for program in workers):
                values = [f"good-{len(sent) + number}" for number in range(120)]
                await send(queue, values)
                sent.extend(values)

    async with raw_queue(kafka, PARTITIONS, lease=seconds(LEASE_S), max_deliveries=100) as queue:
        with contextlib.ExitStack() as stack:
            workers = [Workers(stack, command, queue, tmp_path / name, ALL_MODES) for name, command in commands.items()]
            sent = []
            await until_each_has_worked()
            for lost in kafka.node_ids:
                burst = [f"burst-{len(sent) + number}" for number in range(3000)]
                await asyncio.gather(send(queue, burst), asyncio.to_thread(kafka.kill, lost))
                sent += burst
                await until_each_has_worked()
                await asyncio.to_thread(kafka.start, [lost])
                await asyncio.to_thread(kafka.wait_serving)
            await queue.until(done=len(sent), open=0, given_up=0)
            for program in workers:
                await program.close()
            deliveries = sum((program.deliveries() for program in workers), Counter())
            assert {value for value, _ in deliveries} == set(sent)
            assert set(deliveries.values()) == {1}


@pytest.mark.own_cluster
async def test_kafkas_tools_go_on_without_the_queues_coordinator(kafka, tmp_path):
    java, log = Java(tmp_path), tmp_path / "consumed"
    async with raw_queue(kafka, PARTITIONS, lease=seconds(LEASE_S), max_deliveries=100) as queue:
        options = ["--bootstrap-server", kafka.bootstrap, "--group", queue.name]
        consumer = [str(tmp_path / "bin" / "kafka-console-share-consumer.sh"), *options, "--topic", queue.topic]
        values = [f"job-{number}" for number in range(120)]
        with programs.running(consumer, log):
            await send(queue, values[:60])
            await queue.until(done=60)
            lost = await queue.coordinator()
            queue.node = next(node for node in queue.stubs if node != lost)
            await asyncio.to_thread(kafka.kill, lost)
            await send(queue, values[60:])
            await queue.until(done=120)
            shown = await asyncio.to_thread(java.shell, f"kafka-share-groups.sh {' '.join(options)} --describe")
        await asyncio.to_thread(kafka.start, [lost])
        assert set(log.read_text().split()) >= set(values)
        assert [line.split()[-2:] for line in shown.splitlines() if line.startswith(queue.name)] == [["20", "0"]] * 6
