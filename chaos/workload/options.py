"""Options of a chaos run's workload: how many clients, how fast, on which topics. A count of 0 leaves a part out.

A "share" is a fraction from 0 to 1. To "trim" is Kafka's DeleteRecords. A "queue" is Kafka's share group: its records
are "jobs", and its consumers "workers". A "host" is a simulated client machine, with proxies of its own.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Literal, Self

import grpc

from penstock.chaos.member.plan import Commits, Stall, WorkerClient
from penstock.client import Admin
from penstock.client.records import Isolation

type Acks = Literal["none", "leader", "all"]
Compression = Literal["none", "gzip", "snappy", "lz4", "zstd"]

ORDERS = "orders"
LEDGER = "ledger"
"""ORDERS is the senders' default topic, and LEDGER that of the appenders."""
SIZED = "sized"
"""A topic with retention by size, which is altered during the run."""
TRIMMED = "trimmed"
COMPACTED = "compacted"
TRANSFERS = "transfers"
"""A topic that is written to in transactions only."""
MOVED = "moved"
"""A topic to which members of groups copy what they read, in transactions."""
JOBS = "jobs"
"""A topic that is consumed through a queue (Kafka's share group)."""
DEAD_JOBS = "dead-jobs"
ACCOUNTS = "accounts"
"""A topic with an index of its keys."""
KAFKA_WORKER: WorkerClient = "librdkafka"


@dataclass(frozen=True, slots=True)
class Access:
    """How the clients of one host connect to the cluster: Penstock's clients, or Kafka's."""

    bootstrap: str = ""
    address_map: Mapping[str, str] = field(default_factory=dict)
    """This host's proxies, as "host:port", by the advertised addresses that they replace."""
    kafka: str = ""
    """The addresses for Kafka's clients, comma separated. Empty if this host has none."""
    credentials: grpc.ChannelCredentials | None = None
    """For a cluster with logins. Senders, transactors, readers and the final reading use them."""
    kafka_login: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The same for the senders of confluent-kafka, as its settings."""

    def admin(self, timeout_ms: int) -> Admin:
        """Return an admin client of this host, which is not open yet."""
        return Admin(self.bootstrap, timeout_ms=timeout_ms, credentials=self.credentials, address_map=self.address_map)


@dataclass(frozen=True, slots=True)
class TopicPlan:
    """A topic that is written to. `Workload.prepare` creates it, and only trimmers change it."""

    name: str
    partitions: int
    replication: int = 3
    config: Mapping[str, int | float | str | bool | None] = field(default_factory=dict)
    """Settings of the topic. By default nothing that is written is deleted."""
    drops: bool = False
    """Whether records are deleted, by these settings or by trimmers."""


@dataclass(frozen=True, slots=True)
class Senders:
    """Producers that send at a fixed rate without waiting for results (an open loop)."""

    count: int = 6
    rate: float = 220.0
    """Records a second of each sender."""
    topics: tuple[str, ...] = (ORDERS,)
    acks: Acks = "all"
    idempotent: bool = True
    """Whether the producers are idempotent. That needs acks "all"."""
    sizes: tuple[int, int] = (24, 160)
    """Minimum and maximum size of a record, in bytes."""
    compression: Compression = "none"
    keyed: bool = False
    """Whether records have keys, which determine the partition."""
    keys: int = 64
    """Number of different keys."""
    tombstones: float = 0.0
    """Share of records that are tombstones. Needs keys."""
    linger_ms: float = 10
    delivery_timeout_ms: int = 15_000
    request_timeout_ms: int = 5_000
    most_under_way: int = 1_500
    """Limit of each sender's records without an outcome. Above it, due records are skipped and counted."""
    crash_every_s: float | None = None
    """About this often, a producer is abandoned without closing, and a new one is opened."""
    delayed: float = 0.0
    """Share of records with a delay, before which a queue must not deliver them."""
    delay_s: float = 5.0
    """Their longest delay."""
    headers: bool = False
    """Whether records have headers: with a repeated name, an empty value and none."""


@dataclass(frozen=True, slots=True)
class KafkaSenders:
    """Idempotent producers of confluent-kafka that send at a fixed rate."""

    count: int = 0
    rate: float = 100.0
    """Records a second of each sender."""
    topics: tuple[str, ...] = (ORDERS,)
    sizes: tuple[int, int] = (24, 160)
    linger_ms: float = 5
    delivery_timeout_ms: int = 60_000


@dataclass(frozen=True, slots=True)
class ProgramSenders:
    """Programs with Kafka's clients in several languages, whose idempotent producers send at a fixed rate."""

    clients: tuple[str, ...] = ()
    """The client of each program, as penstock.chaos.programs.prepare names it."""
    rate: float = 40.0
    """Records a second of each program."""
    topics: tuple[str, ...] = (ORDERS,)
    most_under_way: int = 1_500
    """As for `Senders`."""
    kill_every_s: float | None = 20.0
    """Each program is killed and started again about this long after its first answer. With None, it is not."""


@dataclass(frozen=True, slots=True)
class Appenders:
    """Clients that append small batches at an expected offset and compete for the same partitions."""

    count: int = 2
    rate: float = 6.0
    """Maximum of appends a second for each appender."""
    topics: tuple[str, ...] = (LEDGER,)
    most_values: int = 4
    """Maximum number of values in a batch."""
    unconditional: float = 0.1
    """Share of appends without an expected offset."""
    timeout_s: float = 10.0


@dataclass(frozen=True, slots=True)
class Racers:
    """Clients that read accounts by key, and race to deposit on them with conditional appends."""

    count: int = 0
    rate: float = 15.0
    """Maximum of deposits a second for each racer."""
    topic: str = ACCOUNTS
    """It needs the setting key_index, and must delete nothing."""
    accounts: int = 4
    timeout_s: float = 3.0

    @property
    def keys(self) -> list[str]:
        """The keys of the accounts."""
        return [f"account-{number}" for number in range(self.accounts)]


@dataclass(frozen=True, slots=True)
class Readers:
    """Consumers that follow the logs. The isolation levels alternate."""

    count: int = 3
    topics: tuple[str, ...] = (ORDERS, LEDGER)
    isolations: tuple[Isolation, ...] = ("read_committed", "read_uncommitted")
    share: float = 0.7
    """Share of the partitions that each reader reads, at least one."""
    pace_s: float = 0.1
    """Pause between two polls. The next poll returns at once what has arrived."""
    most_records: int = 2_000
    """Maximum number of records in a poll."""
    seek_every_s: float | None = 10.0
    """About this often, a reader goes back to an older position, rarely to the very beginning."""
    seek_back: int = 3_000
    """How many records it goes back, at most."""
    reopen_every_s: float | None = 45.0
    """About this often, a reader closes its consumer and continues with a new one."""


@dataclass(frozen=True, slots=True)
class EndWatchers:
    """Clients that ask the leaders for the ends of the logs."""

    count: int = 1
    topics: tuple[str, ...] = (ORDERS, LEDGER)
    every_s: float = 1.0
    starts: tuple[str, ...] = ()
    """Topics whose log start offsets are requested too."""
    one_by_one: bool = False
    """Whether each asks for one partition at a time. Otherwise it asks for a whole topic, and the slowest leader delays
    the answer."""


@dataclass(frozen=True, slots=True)
class Rereaders:
    """Consumers of topics that delete records. They read from the start, follow for a while, and start again."""

    count: int = 0
    topics: tuple[str, ...] = (SIZED, TRIMMED, COMPACTED)
    every_s: float = 6.0
    """Time between two starts."""
    pace_s: float = 0.1
    most_records: int = 500
    """Maximum number of records in a poll."""


@dataclass(frozen=True, slots=True)
class Trimmers:
    """Clients that trim partitions and alter the topics' retention by size."""

    count: int = 0
    topics: tuple[str, ...] = (TRIMMED,)
    retained: tuple[str, ...] = (SIZED,)
    """The topics whose retention is altered. Those in `topics` are trimmed."""
    retention_bytes: tuple[int, int] = (96 * 1024, 384 * 1024)
    """The range from which the retention by size is drawn."""
    every_s: float = 0.7
    """The time between two changes."""
    alter_share: float = 0.2
    """Share of the changes that alter a retention. The others are trims."""
    timeout_ms: int = 10_000


@dataclass(frozen=True, slots=True)
class Transactors:
    """Programs that write to several partitions in each transaction."""

    count: int = 0
    topics: tuple[str, ...] = (TRANSFERS,)
    rate: float = 12.0
    """Maximum of transactions a second for each."""
    most_values: int = 5
    """Maximum number of records in a transaction. Each goes to a random partition."""
    aborted: float = 0.1
    """Share of transactions that the program aborts."""
    crash_every_s: float | None = 10.0
    """About this often, one stops in the middle of a transaction, and another instance takes over."""
    timeout_ms: int = 10_000
    """After this time, an open transaction is aborted."""
    delivery_timeout_ms: int = 15_000


@dataclass(frozen=True, slots=True)
class Changers:
    """Clients that create, grow, alter, describe and delete topics."""

    count: int = 1
    every_s: float = 1.0
    """The time between two changes."""
    replication: int = 2
    """Replicas of the topics that nobody writes to. Fewer than there are nodes, so that one can be down."""
    fresh_replication: int = 3
    """Replicas of the "fresh" topics: new ones that a changer writes to and reads back."""
    most_topics: int = 4
    """Maximum of a changer's topics at a time that nobody writes to."""
    most_partitions: int = 6
    most_fresh: int = 12
    """Maximum number of a changer's fresh topics. They are kept."""
    timeout_ms: int = 10_000


@dataclass(frozen=True, slots=True)
class Remakers:
    """A topic that is deleted and made again, while programs with Kafka's clients write and read it."""

    writers: tuple[str, ...] = ()
    """The client of each writer, as penstock.chaos.programs.prepare names it. Without any, this part is left out."""
    readers: tuple[tuple[str, Mapping[str, str]], ...] = ()
    """The client of each reader, and its settings."""
    topic: str = "remade"
    partitions: int = 2
    replication: int = 3
    most_records: int = 30
    """Maximum number of records of each writer in a round."""
    pause_s: float = 2.0
    """The average pause between two rounds."""


UPSETS: Mapping[str, float] = {"leave": 3.0, "kill": 2.0, "freeze": 2.0, "stall": 1.0}
"""The disturbances of members, with relative frequencies. "freeze" is SIGSTOP; in a "stall" a handler takes long."""


@dataclass(frozen=True, slots=True)
class Members:
    """The members of one consumer group, each in a separate process."""

    count: int = 4
    """Number of slots. Each has one member at a time."""
    at_first: int = 3
    """How many slots have a member when the load begins."""
    group: str = "crew"
    topics: tuple[str, ...] = (ORDERS,)
    commits: tuple[Commits, ...] = ("manual", "auto")
    """How members commit. The slots take these in turn."""
    static: int = 1
    """How many slots have static members. All members of such a slot have the same instance_id."""
    every_s: float | None = 2.0
    """About this often something happens to a member: it leaves, is killed or frozen, or takes too long. In an empty
    slot, a new member joins. With None, nothing happens."""
    upsets: Mapping[str, float] = field(default_factory=lambda: UPSETS)
    freeze_s: tuple[float, float] = (0.5, 9.0)
    """The range of a freeze's length, from shorter to longer than a session timeout."""
    stall_s: tuple[float, float] = (0.5, 8.0)
    """The range of a stall's length, from shorter to longer than max_poll_interval."""
    stalls: tuple[Stall, ...] = ("block", "wait")
    paces_s: tuple[float, ...] = (0.05, 0.3)
    """How long members take to handle the records of a poll. The slots take these in turn."""
    most_records: tuple[int, ...] = (200, 40)
    """Maximum number of records in a poll, in turn. With few, more records wait in the client when partitions move."""
    session_timeout_ms: int = 5_000
    rebalance_timeout_ms: int = 6_000
    max_poll_interval_ms: int = 5_000
    request_timeout_ms: int = 5_000
    program: tuple[str, ...] = ()
    """The command of the process that forks the members. Empty means `lives.PROGRAM`."""
    moves_to: str = ""
    """Topic to which members that commit by "transactions" copy all records."""
    kafka: tuple[Mapping[str, str], ...] = ()
    """If there are any, the members have Kafka's clients with these settings, in turn."""
    clients: tuple[str, ...] = ("librdkafka",)
    """The names of the Kafka clients that members take in turn, as in penstock.chaos.programs.prepare."""


@dataclass(frozen=True, slots=True)
class Workers:
    """The workers of one queue, several in each process. Its topics must delete nothing, and have no transactions."""

    processes: int = 10
    per_process: int = 10
    clients: tuple[WorkerClient, ...] = ("stub",)
    """The processes take these in turn. "stub" is plain gRPC, and "process" is `Consumer.process`."""
    queue: str = "work"
    topics: tuple[str, ...] = (JOBS,)
    dead_letter_topic: str = DEAD_JOBS
    ordered: bool = False
    lease_s: float = 5.0
    max_deliveries: int = 4
    most_jobs: int = 4
    """Maximum number of jobs that a worker takes at once."""
    pace_s: float = 0.3
    """How long a worker needs for the jobs of one take, on average."""
    delay_s: float = 0.0
    """Longest delay with which a job is put back."""
    every_s: float = 2.0
    """About this often something happens to a process."""
    upsets: Mapping[str, float] = field(default_factory=lambda: {"kill": 3.0, "freeze": 1.0, "leave": 1.0})
    freeze_s: tuple[float, float] = (0.5, 9.0)
    """The range of a freeze's length, from shorter to longer than a lease."""


@dataclass(frozen=True, slots=True)
class WorkloadOptions:
    """The options of a whole workload. There can be several groups of senders with different options."""

    topics: tuple[TopicPlan, ...] = (TopicPlan(ORDERS, 8), TopicPlan(LEDGER, 4))
    senders: tuple[Senders, ...] = (Senders(),)
    kafka_senders: KafkaSenders = KafkaSenders()
    program_senders: ProgramSenders = ProgramSenders()
    appenders: Appenders = Appenders()
    racers: Racers = Racers()
    readers: Readers = Readers()
    ends: EndWatchers = EndWatchers()
    changers: Changers = Changers()
    rereaders: Rereaders = Rereaders()
    trimmers: Trimmers = Trimmers()
    transactors: Transactors = Transactors()
    members: tuple[Members, ...] = ()
    """Consumer groups with different names."""
    prefix: str = ""
    """Prefix of all topic names. A cluster that was used in an earlier run needs a new one."""
    remakers: Remakers = Remakers()
    workers: tuple[Workers, ...] = ()
    """Queues with different names and dead-letter topics."""
    racks: tuple[str, ...] = ()
    """The racks of the nodes. Readers, rereaders and members name these in turn, and so read from followers."""

    @property
    def tiered(self) -> list[TopicPlan]:
        """The topics with tiered storage."""
        return [topic for topic in self.topics if topic.config.get("remote_storage")]

    def rack(self, number: int) -> str | None:
        """Return the rack of a client."""
        return self.racks[number % len(self.racks)] if self.racks else None

    @property
    def rate(self) -> float:
        """Records a second of all senders together, if none are skipped."""
        return sum(group.count * group.rate for group in self.senders)

    def only(self, *parts: str) -> Self:
        """Return options with only these parts, by the names of their fields.

        `kafka_senders`, `program_senders`, `racers` and `remakers` always stay.
        """
        return replace(
            self,
            senders=self.senders if "senders" in parts else (),
            appenders=self.appenders if "appenders" in parts else replace(self.appenders, count=0),
            readers=self.readers if "readers" in parts else replace(self.readers, count=0),
            ends=self.ends if "ends" in parts else replace(self.ends, count=0),
            changers=self.changers if "changers" in parts else replace(self.changers, count=0),
            rereaders=self.rereaders if "rereaders" in parts else replace(self.rereaders, count=0),
            trimmers=self.trimmers if "trimmers" in parts else replace(self.trimmers, count=0),
            transactors=self.transactors if "transactors" in parts else replace(self.transactors, count=0),
            members=self.members if "members" in parts else (),
            workers=self.workers if "workers" in parts else (),
        )
