"""Kafka Streams processes each record once, though its program is killed or its transaction is aborted."""

import subprocess
from collections import Counter
from pathlib import Path

import pytest

from penstock.client import Record, blocking
from penstock.client.local.cluster import DevCluster
from tests.kafka.clients import programs
from tests.kafka.clients.programs import settings

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900)]

ROUND = 500
"""Lines of three words."""


def write_lines(kafka: DevCluster, first: int) -> Counter[bytes]:
    """Write lines, and return how often each word is in them."""
    words: Counter[bytes] = Counter()
    with blocking.Producer(kafka.bootstrap) as producer:
        for number in range(first, first + ROUND):
            line = f"a{number % 7} b{number % 5} all"
            words.update(line.encode().split())
            producer.send("streams-plaintext-input", line.encode(), partition=number % 2)
    return words


def test_streams_counts_exactly_though_it_is_killed(kafka: DevCluster, tmp_path: Path) -> None:
    with blocking.Admin(kafka.bootstrap) as admin:
        for topic in ("streams-plaintext-input", "streams-wordcount-output"):
            admin.create_topic(topic, 2)
    file = settings(
        tmp_path / "streams.properties", bootstrap_servers=kafka.bootstrap, processing_guarantee="exactly_once_v2",
        state_dir=tmp_path / "state", session_timeout_ms=10_000,
    )  # fmt: skip
    command = [*programs.java(), "org.apache.kafka.streams.examples.wordcount.WordCountDemo", file]
    words = write_lines(kafka, 0)
    with blocking.Consumer(
        kafka.bootstrap, topics=["streams-wordcount-output"], start="earliest", isolation="read_committed"
    ) as consumer:
        records = iter(consumer)
        with programs.running(command, tmp_path / "killed.log"):
            seen: list[Record] = [next(records)]
        words += write_lines(kafka, ROUND)
        with programs.running(command, tmp_path / "again.log"):
            seen += [next(records) for _ in range(words.total() - 1)]
    counts: dict[bytes | None, list[int]] = {word: [] for word in words}
    for record in seen:
        counts[record.key].append(int.from_bytes(record.value or b"", "big"))
    assert counts == {word: list(range(1, count + 1)) for word, count in words.items()}


@pytest.mark.parametrize("cause", ["timeout", "operator"])
def test_streams_and_a_plain_producer_go_on_wherever_the_abort_comes(
    kafka: DevCluster, tmp_path: Path, cause: str
) -> None:
    outputs = [f"{cause}-{kind}-{place}" for kind in ("streams", "plain") for place in ("send", "offsets", "commit")]
    values = [b"%d" % number for number in range(20)]
    timeout_ms = "5000" if cause == "timeout" else "600000"
    command = [*programs.java(), programs.HERE / "AbortedByOthers.java", kafka.bootstrap, cause, timeout_ms, tmp_path]
    with blocking.Admin(kafka.bootstrap) as admin:
        for topic in (cause, *outputs):
            admin.create_topic(topic, 1)
        with blocking.Producer(kafka.bootstrap) as producer:
            for value in values:
                producer.send(cause, value)

        def is_copied(group: str) -> bool:
            assert program.poll() is None, "a copy has ended"
            return [one.offset for one in admin.group_offsets(group).values()] == [len(values)]

        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as program:
            try:
                ids = (line.split()[1] for line in program.stdout if line.startswith("paused "))
                for _ in outputs:
                    paused = next(ids, None)
                    assert paused, "a copy has ended"
                    if cause == "operator":
                        admin.abort_transaction(paused)
                programs.until(lambda: all(map(is_copied, outputs)))
            finally:
                program.kill()
    for topic in outputs:
        with blocking.Producer(kafka.bootstrap) as producer:
            producer.send(topic, b"end")
        with blocking.Consumer(kafka.bootstrap, topics=[topic], start="earliest", isolation="read_committed") as reader:
            records = iter(reader)
            assert [next(records).value for _ in range(len(values) + 1)] == [*values, b"end"], topic
