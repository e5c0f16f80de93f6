"""The workloads, the same for every system. benchmarks/README.md explains the choice.

A workload has one topic (named after it and newly created), one client process and one kind of work:

    kind          work                                                              measured
    throughput    `records` records as fast as the client takes them                records and bytes a second: first
                                                                                    send to last acknowledgement
    open_loop     `rate` records a second at their due times, whatever happens,     latency from the time a record was
                  for `seconds`; record i goes to partition i mod partitions        due (so nothing is omitted) to its
                                                                                    acknowledgement in the application
    series        one batch of one record in flight, `records` times                latency of each
    parallel      the same for each partition at once, `records` times in all       records a second, latency of each
    consume       read `records` records of a filled topic once, from the start     records a second: subscription to
                                                                                    last record
    rounds        `per_round` records over all partitions, then wait for all  records a second, latency of each round
                  acknowledgements; again until `records` are sent
    transactions  `rounds`, each round in a transaction                       the same
    tail          `open_loop`, with a consumer in the same process                  latency from due to consumed
    senders       `clients` senders, each with its own connection and one record    records a second, latency of each
                  in flight, for `seconds`
    commits       `clients` members, in groups with one for each partition, each    commits a second, latency of each
                  with one commit in flight, for `seconds`; the topic has `records`
    producers     `throughput`, shared evenly by `clients` producers, each with     as `throughput`
                  its own connections and a buffer of `buffer_bytes`
    queue         `clients` workers, each with its own connection, take `per_take`  jobs settled a second, latency of
                  jobs at a time from a filled topic, and settle all of them        each call that settles
    queue_tail    `open_loop`, with `clients` waiting workers in the same process   latency from due to taken

The throughput kinds have no keys, so the client chooses partitions by its defaults: records that come close together go
to one partition, later ones to another. Open loops do the same with `keyless`. Every kind has a warm-up of the same
work, which is not counted. If an operation fails, the run fails.

The records and seconds here are those of a single run, as by `benchmarks.limit`. A turn has less: see `plan.sized`.
"""

from dataclasses import asdict, dataclass, replace
from typing import Any, Literal

type Kind = Literal[
    "throughput",
    "open_loop",
    "series",
    "parallel",
    "consume",
    "tail",
    "rounds",
    "transactions",
    "senders",
    "commits",
    "producers",
    "queue",
    "queue_tail",
]
ROUNDS: tuple[Kind, ...] = ("rounds", "transactions")
type Form = Literal["records", "batches"]
"""How the application learns of results: one callback (or loop iteration) per record, or one per batch."""
type Acks = Literal["leader", "all"]
ACKS_LEADER: Acks = "leader"
ACKS_ALL: Acks = "all"

KIB = 1024


@dataclass(frozen=True, slots=True)
class Workload:
    """The parameters of one workload. Sizes are in bytes; a record consists of its value only."""

    name: str
    kind: Kind
    partitions: int
    replication: int
    acks: Acks
    record_bytes: int
    records: int = 0
    rate: int = 0
    """Records a second, over all partitions."""
    seconds: float = 0.0
    warm_records: int = 0
    """Warm-up of the kinds that count records."""
    warm_seconds: float = 0.0
    """Warm-up of the kinds that run for `seconds`."""
    batch_bytes: int = 64 * KIB
    """The largest batch that the client makes."""
    fixed_batches: bool = False
    """The batch size is part of the measurement, so peers use batch_bytes too instead of their own defaults."""
    linger_ms: float = 5.0
    per_round: int = 0
    """Records in a round or transaction."""
    form: Form = "records"
    keyless: bool = False
    """For `open_loop`: the client chooses the partitions, as for records without keys. Otherwise they take turns, which
    spreads records as evenly as many keys do."""
    cold: bool = False
    """For `consume`: restart the servers before reading, so that they have nothing in memory."""
    clients: int = 1
    """Senders, members, producers or workers."""
    buffer_bytes: int = 0
    """How much a producer holds that is not acknowledged yet. 0: as the client's settings say."""
    per_take: int = 0
    """The most jobs that a worker takes at a time."""
    priorities: int = 0
    """For `queue` on Penstock: the jobs are in so many topics, each with another priority. 0: in one."""
    keys: int = 0
    """For `senders`: each record has one of this many keys, drawn at random, which chooses its partition. 0: no key."""
    shared_connection: bool = False
    """For `senders` on Penstock and JetStream: all use one connection, to one node."""
    empty_calls: bool = False
    """For `senders` on Penstock: each call is a health check, which shows what gRPC alone costs."""
    idempotent: bool = True
    """For Kafka's clients. An idempotent librdkafka has only one batch of each partition in flight."""
    library: Literal["", "franz-go", "java"] = ""
    """For `throughput` by Kafka's protocol: the client, if it is not librdkafka."""

    def to_json(self) -> dict[str, Any]:
        """As a JSON object."""
        return asdict(self)

    @classmethod
    def from_json(cls, content: dict[str, Any]) -> Workload:
        """From `to_json`."""
        return cls(**content)


def workloads(*, short: bool) -> list[Workload]:
    """Return all workloads in order. `short`: the same with fewer records and seconds."""
    part = 0.25 if short else 1.0
    seconds, warm_seconds = (5.0, 2.0) if short else (10.0, 3.0)

    def counted(base: Workload, records: int) -> Workload:
        return replace(base, records=int(records * part), warm_records=int(records * part / 5))

    def timed(base: Workload, rate: int) -> Workload:
        return replace(base, rate=rate, seconds=seconds, warm_seconds=warm_seconds, linger_ms=1.0)

    small = counted(Workload("small-rf3-all", "throughput", 6, 3, ACKS_ALL, 100), 1_000_000)
    one = counted(Workload("one-100b", "throughput", 1, 3, ACKS_ALL, 100), 1_000_000)
    large = counted(Workload("batch", "throughput", 10, 3, ACKS_ALL, KIB, form="batches", fixed_batches=True), 600_000)
    paced = Workload("open", "open_loop", 10, 3, ACKS_ALL, KIB)
    consume = counted(Workload("consume-records", "consume", 6, 3, ACKS_ALL, 100), 2_000_000)
    series = Workload("series", "series", 1, 3, ACKS_ALL, 100, linger_ms=0.0)
    rounds = Workload("rounds", "rounds", 4, 3, ACKS_ALL, 100)
    together = [
        counted(replace(rounds, name=f"rounds-{per_round}", per_round=per_round), records)
        for per_round, records in ((1_000, 400_000), (100, 80_000), (1, 1_000))
    ]
    many = Workload("many", "senders", 6, 3, ACKS_ALL, 100, linger_ms=0.0)
    many = replace(many, seconds=2.0, warm_seconds=1.0) if short else replace(many, seconds=5.0, warm_seconds=2.0)
    producers = Workload("producers-50", "producers", 6, 3, ACKS_ALL, KIB, clients=50, batch_bytes=256 * KIB)
    queue = Workload("queue", "queue", 1, 3, ACKS_ALL, 100, clients=50)
    waiting = Workload("tail-wait", "tail", 6, 3, ACKS_ALL, 100, rate=50, linger_ms=0.0, warm_seconds=1.0)
    waiting = replace(waiting, seconds=3.0 if short else 20.0)
    return [
        # (a) a million small records
        replace(small, name="small-rf1-leader", replication=1, acks=ACKS_LEADER),
        replace(small, name="small-rf3-leader", acks=ACKS_LEADER),
        small,
        replace(small, name="small-rf3-all-batches", form="batches"),
        # (b) latency at a rate
        replace(timed(paced, 5_000), name="open-5k"),
        replace(timed(paced, 5_000), name="open-5k-keyless", keyless=True),
        replace(timed(paced, 10_000), name="open-10k"),
        # (c) one partition at full speed; batches of 64 KiB to 1 MiB over ten partitions
        one,
        replace(counted(one, 300_000), name="one-1k", record_bytes=KIB),
        *(replace(large, name=f"batch-{size // KIB}k", batch_bytes=size) for size in (64 * KIB, 256 * KIB, 1024 * KIB)),
        replace(large, name="batch-64k-not-idempotent", idempotent=False),
        replace(large, name="batch-64k-franz-go", library="franz-go"),
        replace(large, name="batch-64k-java", library="java"),
        # (d) many partitions, the same total rate
        replace(timed(paced, 2_000), name="partitions-10"),
        replace(timed(paced, 2_000), name="partitions-1000", partitions=1_000),
        # (e) consuming: records just written, records on disk, new records
        consume,
        replace(consume, name="consume-batches", form="batches"),
        replace(consume, name="consume-cold", form="batches", cold=True),
        replace(timed(paced, 5_000), name="tail-5k", kind="tail"),
        # (f) one small batch in flight
        counted(series, 4_000),
        # one for each of many partitions
        counted(replace(series, name="parallel-1000", kind="parallel", partitions=1_000), 60_000),
        # (g) rounds of 1,000, 100 and one record over four partitions, without and with transactions
        *together,
        *(replace(w, name=f"transactions-{w.per_round}", kind="transactions") for w in together),
        # (h) many clients. The buffers are small, so that they hold only a part of the records.
        *(replace(many, name=f"senders-{clients}", clients=clients) for clients in (1, 32, 128)),
        replace(many, name="senders-128-keys", clients=128, keys=1_000),
        replace(many, name="senders-128-shared", clients=128, keys=1_000, shared_connection=True),
        replace(many, name="senders-128-one", clients=128, keys=1_000, partitions=1),
        replace(many, name="empty-calls-128", clients=128, empty_calls=True),
        replace(many, name="commits-500", kind="commits", partitions=10, clients=500, records=20_000),
        replace(counted(producers, 600_000), buffer_bytes=1024 * KIB),
        # (i) queues: a backlog, and how soon a waiting worker has a new job, beside a waiting consumer
        replace(counted(queue, 160_000), name="queue-20", per_take=20),
        replace(counted(queue, 160_000), name="queue-20-priorities", per_take=20, priorities=4),
        replace(counted(queue, 12_000), name="queue-1", per_take=1),
        replace(counted(queue, 12_000), name="queue-1-take", per_take=1),
        waiting,
        replace(waiting, name="queue-wait", kind="queue_tail", clients=10, per_take=1),
    ]
