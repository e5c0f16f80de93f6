"""Which programs there are, and which clients have them. Pure."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from tests.suites.programs import contents


class Client(StrEnum):
    """A client library."""

    JAVA = "java"
    LIBRDKAFKA = "librdkafka"
    FRANZ_GO = "franz-go"
    SARAMA = "sarama"
    KAFKA_GO = "kafka-go"
    KAFKAJS = "kafkajs"
    KAFKA_PYTHON = "kafka-python"
    AIOKAFKA = "aiokafka"


class Role(StrEnum):
    """What a program does: see the package `clients`."""

    PRODUCE = "produce"
    CONSUME = "consume"
    TRANSACT = "transact"
    COPY = "copy"
    SEARCH = "search"
    READ = "read"


ALL = frozenset(Client)
PYTHON = frozenset({Client.LIBRDKAFKA, Client.KAFKA_PYTHON, Client.AIOKAFKA})
IDEMPOTENT = frozenset({Client.JAVA, Client.FRANZ_GO, Client.KAFKA_PYTHON})
"""By default. The others may write a record twice if its acknowledgement is lost."""
_KIP_848 = frozenset({Client.JAVA, Client.LIBRDKAFKA, Client.FRANZ_GO})
_NAMING_THE_MEMBER = _KIP_848 | {Client.KAFKA_PYTHON}
"""In transactional commits. Without that, a copy is exact only while its group has one member."""
_TRANSACTIONAL = ALL - {Client.KAFKA_GO}
HELD = "transaction-over-failover"
"""Its one transaction is open when its coordinator is killed, and is committed when the successor works."""


@dataclass(frozen=True, slots=True, order=True)
class Program:
    """One program with one client."""

    client: Client
    name: str
    role: Role = field(compare=False)
    settings: Mapping[str, str] = field(compare=False)

    def __str__(self) -> str:
        return f"{self.client}.{self.name}"

    @property
    def is_in_group(self) -> bool:
        return self.role in (Role.CONSUME, Role.COPY)

    @property
    def has_two_members(self) -> bool:
        return self.role is Role.CONSUME or (self.role is Role.COPY and self.client in _NAMING_THE_MEMBER)


def _consume(commit: str, protocol: str = "classic", assignor: str = "default") -> tuple[Role, dict[str, str]]:
    return Role.CONSUME, {"topic": contents.INPUT, "commit": commit, "protocol": protocol, "assignor": assignor}


def _copy(protocol: str) -> tuple[Role, dict[str, str]]:
    return Role.COPY, {"topic": contents.INPUT, "to": contents.OUTPUT, "protocol": protocol}


def _transact(pause_ms: int) -> tuple[Role, dict[str, str]]:
    return Role.TRANSACT, {"topic": contents.OUTPUT, "pause": str(pause_ms)}


def _read(topic: str, isolation: str = "read_uncommitted") -> tuple[Role, dict[str, str]]:
    return Role.READ, {"topic": topic, "isolation": isolation}


_PROGRAMS = {
    "produce": (ALL, (Role.PRODUCE, {"topic": contents.OUTPUT})),
    "commit-auto": (ALL, _consume("auto")),
    "commit-sync": (ALL - {Client.KAFKA_GO}, _consume("sync")),
    "commit-async": (_NAMING_THE_MEMBER, _consume("async")),
    # These two cannot keep up so, on either system: a commit waits for a fetch on the same connection.
    "commit-record": (ALL - {Client.SARAMA, Client.KAFKAJS}, _consume("record")),
    "commit-map": (ALL - {Client.SARAMA}, _consume("map")),
    **{f"kip848-commit-{way}": (_KIP_848, _consume(way, "consumer")) for way in ("auto", "sync", "async", "map")},
    "own-assignor": (ALL - {Client.LIBRDKAFKA}, _consume("auto", assignor="own")),
    "transactions": (_TRANSACTIONAL, _transact(500)),
    HELD: (_TRANSACTIONAL - {Client.KAFKA_PYTHON}, _transact(3_600_000)),
    "copy": (_TRANSACTIONAL, _copy("classic")),
    "kip848-copy": (_KIP_848, _copy("consumer")),
    "search": (ALL, (Role.SEARCH, {"topic": contents.TIMED, "times": ",".join(map(str, contents.SEARCHED_TIMES))})),
    "read-compacted": (ALL, _read(contents.COMPACTED)),
    "read-to-tombstone": (ALL, _read(contents.TO_TOMBSTONE)),
    "read-committed": (_TRANSACTIONAL, _read(contents.TRANSACTED, "read_committed")),
}
NAMES = tuple(_PROGRAMS)


def programs(clients: Collection[str] = ALL, names: Collection[str] = NAMES) -> list[Program]:
    """Return those of these programs that these clients have."""
    return [
        Program(client, name, *what)
        for client in Client
        for name, (having, what) in _PROGRAMS.items()
        if client in clients and client in having and name in names
    ]
