"""The rows of the comparison: each is a program and the topics that it needs."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial

from benchmarks.same_program import java_tools, librdkafka, streams
from benchmarks.same_program.jvm import Jvm
from benchmarks.same_program.work import Done, Work

type Program = Callable[[Jvm, Work], Done]


@dataclass(frozen=True, slots=True)
class Row:
    """A program. Its numbers are those of the scale 1."""

    name: str
    title: str
    program: Program
    first_count: int
    """The work of a system's first turn, which is not measured. Later turns get as much as fills their time."""
    partitions: int = 6
    filled: int = 0
    """The records that the topic has before the first turn. 0 if the program writes to it."""
    filled_bytes: int = 0
    """The size of each of them."""
    whole: bool = False
    """Whether each turn reads the filled topic once, however long that takes."""
    bulky: bool = False
    """Whether a turn writes so much that it gets a topic of its own."""
    outputs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """Further topics for each turn, with their settings. Their names follow `Work.name`."""
    check: Callable[[Work], None] | None = None
    """Runs after the measurement, and raises TurnError."""
    warm_turns: int = 3
    """Kafka's least turns of warm-up. A JVM compiles code by its calls, so rows with few requests need more."""

    @property
    def needs_java(self) -> bool:
        """Whether the program runs on the JVM."""
        return self.name.startswith("java-")


def _python(program: Callable[..., Done], **options: object) -> Program:
    return lambda _, work: program(work, **options)


ROWS = (
    Row("java-1k", "Java, records of 1 kB", partial(java_tools.produce, size=1000), 30_000, bulky=True, warm_turns=6),
    Row("java-100b", "Java, records of 100 B", partial(java_tools.produce, size=100), 200_000, bulky=True),
    Row(
        "java-transactions",
        "Java, records of 1 kB in transactions of 100 ms",
        partial(java_tools.produce, size=1000, transaction_ms=100),
        30_000,
        bulky=True,
    ),
    Row(
        "java-consume", "Java, reading records of 1 kB", java_tools.consume, 400_000, filled=400_000, filled_bytes=1000
    ),
    Row("java-end-to-end", "Java, one record there and back, mean", java_tools.end_to_end, 200, warm_turns=6),
    Row(
        "java-streams",
        "Kafka Streams, counting exactly once",
        streams.count,
        60_000,
        filled=60_000,
        filled_bytes=100,
        whole=True,
        outputs={streams.OUTPUT: {}, streams.CHANGELOG: {"cleanup.policy": "compact"}},
        check=streams.check,
    ),
    Row("rdkafka-1k", "librdkafka, records of 1 kB", _python(librdkafka.produce, size=1000), 50_000, bulky=True),
    Row(
        "rdkafka-1k-idempotent",
        "librdkafka, records of 1 kB, idempotent",
        _python(librdkafka.produce, size=1000, idempotent=True),
        50_000,
        bulky=True,
    ),
    Row(
        "rdkafka-100b-60-partitions",
        "librdkafka, records of 100 B to 60 partitions",
        _python(librdkafka.produce, size=100),
        100_000,
        partitions=60,
    ),
    Row(
        "rdkafka-steady-60-partitions",
        "librdkafka, 2,000 records a second to 60 partitions, p50",
        _python(librdkafka.produce_steadily),
        1_000,
        partitions=60,
        warm_turns=6,
    ),
    Row(
        "rdkafka-consume",
        "librdkafka, reading records of 1 kB",
        _python(librdkafka.consume),
        400_000,
        filled=400_000,
        filled_bytes=1000,
    ),
    Row(
        "rdkafka-commit-each",
        "librdkafka, a commit after each record",
        _python(librdkafka.commit_each),
        300,
        filled=10_000,
        filled_bytes=100,
        warm_turns=6,
    ),
    Row(
        "rdkafka-transactions-8",
        "librdkafka, transactions of ten records, eight producers",
        _python(librdkafka.transact, producers=8),
        80,
        check=partial(librdkafka.check_transactions, producers=8),
        warm_turns=6,
    ),
    Row(
        "rdkafka-transactions",
        "librdkafka, the same with one producer",
        _python(librdkafka.transact),
        15,
        check=librdkafka.check_transactions,
    ),
)
