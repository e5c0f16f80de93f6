"""Requests at the edges of Kafka's rules. kafka-answers.txt has what Kafka answers to each.

`python -m tests.kafka.rules.cases PORT` writes that file anew, from a new Kafka of one node with the id 1 at this port
of this machine. It has Kafka's defaults, but one replica for its internal topics.
"""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from tests.kafka.access.raw_client import RawClient
from tests.kafka.rules.asking import APPEND, DELETE, SET, SUBTRACT, Asker

ANSWERS = Path(__file__).with_name("kafka-answers.txt")
INT, LONG = 2**31 - 1, 2**63 - 1
NUMBERS = (
    *("compression.gzip.level", "compression.lz4.level", "compression.zstd.level", "delete.retention.ms"),
    *("file.delete.delay.ms", "flush.messages", "flush.ms", "index.interval.bytes", "internal.segment.bytes"),
    *("local.retention.bytes", "local.retention.ms", "max.compaction.lag.ms", "max.message.bytes"),
    *("message.timestamp.after.max.ms", "message.timestamp.before.max.ms", "min.compaction.lag.ms"),
    *("min.insync.replicas", "retention.bytes", "retention.ms", "segment.bytes", "segment.index.bytes"),
    *("segment.jitter.ms", "segment.ms"),
)
FLAGS = (
    *("preallocate", "remote.log.copy.disable", "remote.log.delete.on.disable", "remote.storage.enable"),
    "unclean.leader.election.enable",
)
REPLICAS = ("", "*", " * ", "0:1", "0:1, 1:2", "0:1,0:1", "0:1,", "0", "*,0:1", "a:b", ":")
VALUES: dict[str, tuple[Any, ...]] = {
    **dict.fromkeys(NUMBERS, (-2, -1, 0, 1, INT, INT + 1, LONG)),
    **dict.fromkeys(FLAGS, ("true", "false", " FALSE ", "1", "")),
    "cleanup.policy": (
        *("delete", "compact", "compact,delete", "delete,compact", " compact , delete ", "compact,compact"),
        *("delete,compact,delete", "", " ", ",", "compact,", "COMPACT", "none", "[compact]", "compact delete"),
    ),
    "compression.type": ("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer", " gzip ", "GZIP", "none", ""),
    "follower.replication.throttled.replicas": REPLICAS[:4],
    "leader.replication.throttled.replicas": REPLICAS,
    "message.timestamp.type": ("CreateTime", "LogAppendTime", " LogAppendTime ", "createtime", "NoTimestampType", ""),
    "min.cleanable.dirty.ratio": (
        *(0, 1, -0.1, 1.1, ".5", "1.", "0.010", "1e-2", "0.0001", "0.5f", "0.5D", "-0", "0,5", "0_1"),
        *("NaN", "nan", "Infinity", ""),
    ),
}
MORE_VALUES: dict[str, tuple[Any, ...]] = {
    "compression.gzip.level": (9, 10),
    "compression.lz4.level": (17, 18),
    "compression.zstd.level": (-131_073, -131_072, 22, 23),
    "local.retention.ms": (-3,),
    "max.message.bytes": (100, 52_428_800),
    "min.insync.replicas": (2,),
    "retention.bytes": (-LONG - 1, -LONG - 2),
    "retention.ms": (
        LONG - 1,
        LONG + 1,
        " 5 ",
        "+5",
        "005",
        "-0",
        "1_000",
        "1e3",
        "5.0",
        "0x10",
        "1h",
        "",
        "\u0665",
        None,
    ),
    "segment.bytes": (13, 14, 1_048_575, 1_048_576, None),
    "segment.index.bytes": (3, 4),
}
UNKNOWN = (
    *("", "RETENTION.MS", " retention.ms", "retention_time", "log.retention.ms", "segment.size", "remote.x"),
    *("message.format.version", "message.downconversion.enable", "message.timestamp.difference.max.ms"),
)
TOGETHER = (
    "cleanup.policy=compact retention.ms=604800000 retention.bytes=1000000",
    "cleanup.policy=compact retention.ms=-1 retention.bytes=-1",
    "cleanup.policy= retention.ms=1000",
    "cleanup.policy=delete min.compaction.lag.ms=5 delete.retention.ms=5",
    "min.compaction.lag.ms=6 max.compaction.lag.ms=5",
    "min.compaction.lag.ms=5 max.compaction.lag.ms=5",
    f"min.compaction.lag.ms={LONG} max.compaction.lag.ms={LONG}",
    f"min.compaction.lag.ms={LONG} max.compaction.lag.ms={LONG - 1}",
    "retention.ms=5 local.retention.ms=6",
    "retention.ms=5 retention.ms=6",
    "retention.ms=x retention.ms=6",
    "segment.ms=5 segment.ms=6",
    "segment.ms=5 segment.jitter.ms=6",
    "compression.type=gzip compression.zstd.level=5",
    "max.message.bytes=2000000 segment.bytes=1048576",
)
NAMES = (
    "",
    ".",
    "..",
    "...",
    "-",
    "_",
    "__",
    "__debezium-heartbeat.x",
    "_schemas",
    "A.b_c-9",
    "a b",
    "a/b",
    "ä",
    "a\n",
)
BEFORE = "cleanup.policy=compact retention.ms=5000 segment.ms=7"
THROTTLED = "leader.replication.throttled.replicas"
STEPS: tuple[list[tuple[str, int, str | None]], ...] = (
    [],
    *(
        [("cleanup.policy", APPEND, value)]
        for value in ("delete", "compact", "compact,delete", " delete", "", "x", None)
    ),
    *([("cleanup.policy", SUBTRACT, value)] for value in ("delete", "compact", "compact,delete", "x", "", None)),
    *([(name, DELETE, None)] for name in ("cleanup.policy", "retention.ms", "segment.ms", "flush.ms", "unknown")),
    *(
        [(name, how, "1")]
        for name in ("retention.ms", "segment.ms", "unknown")
        for how in (SET, DELETE, APPEND, SUBTRACT)
    ),
    *([("retention.ms", SET, value)] for value in (None, "", "-1", "0", "-2", " 05 ", str(LONG))),
    *([(THROTTLED, how, "0:1,1:1")] for how in (SET, APPEND, SUBTRACT)),
    [("retention.ms", SET, "1"), ("retention.ms", SET, "2")],
    [("retention.ms", SET, "1"), ("retention.ms", DELETE, None)],
    [("cleanup.policy", APPEND, "delete"), ("cleanup.policy", SUBTRACT, "compact")],
    [("retention.ms", SET, "1"), ("segment.ms", SET, "0")],
    [("retention.bytes", SET, "1000"), ("max.message.bytes", SET, "52428800"), ("min.insync.replicas", SET, "3")],
)


class Case(NamedTuple):
    """A call of a method of Asker."""

    method: str
    arguments: tuple[Any, ...]
    options: dict[str, Any]

    def __str__(self) -> str:
        shown = [*map(_short, self.arguments), *(f"{name}={_short(value)}" for name, value in self.options.items())]
        return f"{self.method}({', '.join(shown)})"

    def answer(self, asker: Asker) -> str:
        found: str = getattr(asker, self.method)(*self.arguments, **self.options)
        return found


def _short(value: object) -> str:
    return f"{value[0]!r}*{len(value)}" if isinstance(value, str) and len(value) > 99 else repr(value)


def case(method: str, *arguments: Any, **options: Any) -> Case:
    return Case(method, arguments, options)


def pairs(text: str) -> list[tuple[str, ...]]:
    return [tuple(one.split("=")) for one in text.split()]


def settings() -> Iterator[Case]:
    for name, values in sorted(VALUES.items()):
        yield case("described", name)
        for value in (*values, *MORE_VALUES.get(name, ())):
            yield case("setting", (name, None if value is None else str(value)))
    yield from (case("setting", (name, "1")) for name in UNKNOWN)
    yield from (case("setting", *pairs(text)) for text in TOGETHER)


def topics() -> Iterator[Case]:
    yield from (case("create", name) for name in (*NAMES, "x" * 249, "x" * 250, "__consumer_offsets", "__offsets"))
    yield from (case("about", name) for name in ("missing", "__missing", "a b", "__a b", "", "..", "x" * 250))
    for present, name in (("a.b", "a_b"), ("c_d.e", "c.d_e"), ("f.g", "f.g"), ("h.i", "h-i"), ("j", "J")):
        yield case("create_beside", present, name)
    yield from (case("create_together", *names) for names in (("k", "k", "l"), ("m.n", "m_n")))
    for shape in ((-1, -1), (3, -1), (-1, 1), (0, 1), (-2, 1), (1, 0), (1, -2), (1, 2), (0, 0), (10_001, 1), (INT, 1)):
        yield case("create", shape=shape)
    for assignments in ([(0, [1])], [(1, [1]), (0, [1])], [(1, [1])], [(0, [1])] * 2):
        yield case("create", shape=(-1, -1), assignments=assignments)
    yield from (case("create", shape=(-1, -1), assignments=[(0, each)]) for each in ([], [1, 1], [2], [-1]))
    yield from (case("create", shape=shape, assignments=[(0, [1])]) for shape in ((1, -1), (-1, 1)))
    yield from (case("grow", count) for count in (-1, 0, 1, 2))
    yield from (case("grow", 2, replicas) for replicas in ([[1]], [], [[1], [1]], [[2]], [[1, 1]], [[]], [[-1]]))
    yield from (case("grow", 2, validate_only=True), case("grow", 2, times=2))


def changes() -> Iterator[Case]:
    some, every, before = "IncrementalAlterConfigs", "AlterConfigs", pairs(BEFORE)
    yield from (case("alter", some, before, steps) for steps in STEPS)
    for start, step in (
        ("", ("cleanup.policy", APPEND, "compact")),
        ("", ("cleanup.policy", SUBTRACT, "delete")),
        ("cleanup.policy=", ("cleanup.policy", APPEND, "compact")),
        ("retention.ms=5000", ("cleanup.policy", SET, "compact")),
        ("max.compaction.lag.ms=5", ("min.compaction.lag.ms", SET, "6")),
        ("max.message.bytes=52428800", ("max.message.bytes", SET, "33554432")),
        ("max.message.bytes=52428800", ("max.message.bytes", DELETE, None)),
        (f"{THROTTLED}=0:1,1:1", (THROTTLED, APPEND, "1:1,2:1")),
        (f"{THROTTLED}=0:1,1:1", (THROTTLED, SUBTRACT, "0:1")),
    ):
        yield case("alter", some, pairs(start), [step])
    for text in (
        "",
        "retention.bytes=5",
        "cleanup.policy=compact retention.ms=0",
        "unknown=1",
        "flush.ms=1 flush.ms=2",
    ):
        yield case("alter", every, before, pairs(text))
    yield case("alter", every, before, [("retention.ms", None)])
    for value in ("1", "x"):
        yield case("alter", some, before, [("retention.ms", SET, value)], validate_only=True)
        yield case("alter", every, before, [("retention.ms", value)], validate_only=True)


def coordinators() -> Iterator[Case]:
    for name in ("", " ", "a b/ü:*", "g" * 249, "g" * 250, "g" * 1000, "ü" * 1000, "g" * 32_000):
        yield from (case("commit", name), case("join", name), case("begin", name))
        yield case("heartbeat", name.replace("g", "h").replace("ü", "ö").replace(" ", "  "))
    for name in ("", "a b/ü:*", "i" * 249, "i" * 250, "i" * 1000):
        yield from (case("join", group_instance_id=name), case("heartbeat", instance_id=name))
        yield from (case("heartbeat", member_id=name), case("heartbeat", rack_id=name))
    for name in ("", "a b/ü:*", "c" * 250, "c" * 32_000):
        yield from (case(method, client_id=name) for method in ("join", "heartbeat", "begin"))
    yield from (case("commit", metadata=text) for text in (None, "m" * 4096, "m" * 4097, "€" * 4096, "€" * 4097))
    yield from (case("commit", offset=offset) for offset in (-2, -1, LONG))
    yield from (case("join", session_ms=ms) for ms in (-1, 0, 999, 5999, 6000, 1_800_000, 1_800_001, INT))
    for ms in (-1, 0, 1, 86_400_001, INT):
        yield from (case("join", rebalance_ms=ms), case("heartbeat", rebalance_timeout_ms=ms))
    yield from (case("begin", timeout_ms=ms) for ms in (-1, 0, 1, 900_000, 900_001, INT))


KINDS = (settings, topics, changes, coordinators)


def recorded() -> dict[str, str]:
    """Kafka's answers, by the text of the case."""
    lines = ANSWERS.read_text(encoding="utf-8").splitlines()
    return dict(line.split(" -> ") for line in lines if not line.startswith("#"))


if __name__ == "__main__":
    with RawClient(int(sys.argv[1])) as kafka:
        asking = Asker(kafka, lag_s=0.1)
        found = "".join(f"{one} -> {one.answer(asking)}\n" for kind in KINDS for one in kind())
    ANSWERS.write_text(f"# What Apache Kafka 4.4.0 answers. Written by cases.py.\n{found}", encoding="utf-8")
