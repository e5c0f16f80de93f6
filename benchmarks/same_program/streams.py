"""The application of Kafka Streams, which counts records by key exactly once, and the check of its output."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace

from benchmarks.same_program import librdkafka
from benchmarks.same_program.jvm import Jvm
from benchmarks.same_program.work import Done, TurnError, Work

OUTPUT = "-out"
CHANGELOG = "-counts-changelog"
"""The topics that it writes have these names after its id. Programs.java has them too."""


def count(jvm: Jvm, work: Work) -> Done:
    """Process the whole topic with a new application. Raises TurnError."""
    lines = jvm.run("Streams", work.bootstrap, work.name, work.topic, work.count)
    return Done(work.count, float(lines[-1]))


def check(work: Work) -> None:
    """Read the output, and raise TurnError unless it has each count exactly once."""
    messages = librdkafka.committed_records(replace(work, topic=work.name + OUTPUT))
    pairs = ((message.key(), message.value()) for message in messages)
    check_counts(
        ((key, int.from_bytes(value or b"")) for key, value in pairs if key != librdkafka.TOUCH_KEY), work.count
    )


def check_counts(output: Iterable[tuple[bytes | None, int]], records: int) -> None:
    """Raise TurnError unless the counts of each key go from 1 to its number of records in a filled topic."""
    last: Counter[bytes | None] = Counter()
    for key, number in output:
        last[key] += 1
        if number != last[key]:
            raise TurnError(f"the key {key!r} has the count {number} after {last[key] - 1}")
    keys = librdkafka.FILL_KEYS
    if last != Counter({b"%d" % key: len(range(key, records, keys)) for key in range(keys)}):
        raise TurnError(f"the output has {last.total()} counts for {records} records, or has them for other keys")
