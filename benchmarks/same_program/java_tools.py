"""The programs that are Kafka's own tools, with the statistics that they print. They raise TurnError."""

import re

from benchmarks.same_program.jvm import Jvm
from benchmarks.same_program.work import Done, TurnError, Work, require


def produce(jvm: Jvm, work: Work, *, size: int, transaction_ms: int | None = None) -> Done:
    """Run kafka-producer-perf-test.sh."""
    transactions = ("--transaction-duration-ms", transaction_ms) if transaction_ms else ()
    lines = jvm.run("ProducerPerformance", *_common(work), "--record-size", size, "--throughput", -1, *transactions)
    sent, rate = _last(r"(\d+) records sent, ([\d.]+) records/sec.* 99.9th", lines)
    require(int(sent), work.count, "records were acknowledged")
    return Done(int(sent), int(sent) / float(rate))


def consume(jvm: Jvm, work: Work) -> Done:
    """Run kafka-consumer-perf-test.sh in a new group. The time to join does not count."""
    lines = jvm.run("ConsumerPerformance", *_common(work), "--group", work.name)
    read, fetch_ms = _last(r", (\d+), [\d.]+, \d+, (\d+), [\d.]+, [\d.]+$", lines)
    require(int(read), work.count, "records were read")
    return Done(int(read), int(fetch_ms) / 1000)


def end_to_end(jvm: Jvm, work: Work) -> Done:
    """Run kafka-e2e-latency.sh, which checks each record itself, and reports the mean."""
    lines = jvm.run("EndToEndLatency", *_common(work), "--producer-acks", "all", "--record-size", 100)
    mean_ms = float(_last(r"Avg latency: ([\d.]+) ms", lines)[0])
    return Done(work.count, work.count * mean_ms / 1000, mean_ms)


def _common(work: Work) -> tuple[object, ...]:
    return "--bootstrap-server", work.bootstrap, "--topic", work.topic, "--num-records", work.count


def _last(pattern: str, lines: list[str]) -> tuple[str, ...]:
    for line in reversed(lines):
        if found := re.search(pattern, line):
            return found.groups()
    raise TurnError(f"the tool printed no result: {lines[-3:]}")
