"""The options of a chaos run's member, worker and sender processes. The main process sends them as a line of JSON."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Literal, Self

type Commits = Literal["auto", "manual", "process", "transactions"]
type Stall = Literal["block", "wait"]
"""How a handler takes too long: `block` blocks the event loop, `wait` does not."""
type WorkerClient = Literal["stub", "process", "librdkafka"]
"""What a worker uses: the generated gRPC stub, `Consumer.process`, or confluent-kafka's ShareConsumer."""


@dataclass(frozen=True, slots=True)
class MemberPlan:
    """The options of one member."""

    bootstrap: str
    group: str
    topics: tuple[str, ...]
    clock_zero: float
    """CLOCK_MONOTONIC at the start of the history. All processes of a machine share this clock."""
    commits: Commits = "auto"
    address_map: Mapping[str, str] = field(default_factory=dict)
    instance_id: str | None = None
    session_timeout_ms: int = 6_000
    rebalance_timeout_ms: int = 8_000
    max_poll_interval_ms: int = 6_000
    request_timeout_ms: int = 5_000
    auto_commit_interval_ms: int = 500
    pace_s: float = 0.05
    """How long it takes to handle the records of a poll."""
    most_records: int = 200
    """Maximum number of records in a poll."""
    concurrency: int = 4
    """Number of concurrent handlers, with `process`."""
    moves_to: str = ""
    """Topic to which records are copied, with `transactions`."""
    transactional_id: str = ""
    """The transactional id, with `transactions`."""
    kafka: Mapping[str, str] | None = None
    """The settings of one of Kafka's clients, or None if the member has Penstock's own client."""
    client: str = "librdkafka"
    """The name of the Kafka client."""
    program: tuple[str, ...] = ()
    """The command that runs the client's program; empty if the member's own process can do it."""
    job: str = "member"
    """Tells the forked process which kind of plan this is."""
    rack: str | None = None
    """The rack, for Penstock's own client. The other clients have it in `kafka`."""

    def to_line(self) -> bytes:
        """Return the plan as a line, which `from_line` reads."""
        return json.dumps(asdict(self)).encode() + b"\n"

    @classmethod
    def from_line(cls, line: bytes) -> Self:
        """Read a plan."""
        fields = json.loads(line)
        return cls(**{**fields, "topics": tuple(fields["topics"])})


@dataclass(frozen=True, slots=True)
class WorkersPlan:
    """The options of a process with workers of a queue. `Workers` in the workload's options explains most."""

    bootstrap: str
    address_map: Mapping[str, str]
    queue: str
    topics: tuple[str, ...]
    clock_zero: float
    client: WorkerClient
    name: str
    seed: str
    count: int
    lease_s: float
    max_deliveries: int
    dead_letter_topic: str
    most_jobs: int
    pace_s: float
    delay_s: float
    in_hurry: bool
    """Whether the workers handle jobs without delay from the start."""
    job: str = "work"

    def to_line(self) -> bytes:
        """Return the plan as a line, which `from_line` reads."""
        return json.dumps(asdict(self)).encode() + b"\n"

    @classmethod
    def from_line(cls, line: bytes) -> Self:
        """Read a plan."""
        fields = json.loads(line)
        return cls(**{**fields, "topics": tuple(fields["topics"])})


@dataclass(frozen=True, slots=True)
class SenderPlan:
    """The options of a program that sends what it is told to with one of Kafka's clients, as an idempotent producer."""

    bootstrap: str
    clock_zero: float
    client: str
    program: tuple[str, ...] = ()
    job: str = "send"

    def to_line(self) -> bytes:
        """Return the plan as a line, which `from_line` reads."""
        return json.dumps(asdict(self)).encode() + b"\n"

    @classmethod
    def from_line(cls, line: bytes) -> Self:
        """Read a plan."""
        return cls(**json.loads(line))
