"""The chaos suite's scenarios: the faults, load, cluster and duration of each. `penstock-chaos list` shows them.

A `Profile` says how faults are drawn. Its positional arguments are the weight of each fault, the range of their lengths
in seconds, lengths for single faults, and the range of the quiet time between faults. workload/options.py explains the
clients. `only(...)` keeps just the named kinds of clients. A topic "drops" if it deletes records. A "tier" is tiered
storage, which the backup service writes to a remote "location". A "mirror" copies topics to a second cluster.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from penstock.chaos import bank, machines
from penstock.chaos.disks import DEFAULT_BYTES, DiskKind
from penstock.chaos.faults import registry
from penstock.chaos.member.plan import WorkerClient
from penstock.chaos.mirror_options import MirrorOptions
from penstock.chaos.plan import Profile, Range
from penstock.chaos.programs import prepare
from penstock.chaos.team_options import SHOP, TEAM_LIMITS, TeamOptions
from penstock.chaos.workload import (
    ACCOUNTS,
    COMPACTED,
    DEAD_JOBS,
    JOBS,
    KAFKA_WORKER,
    MOVED,
    ORDERS,
    SIZED,
    TRANSFERS,
    TRIMMED,
    Appenders,
    EndWatchers,
    KafkaSenders,
    Members,
    ProgramSenders,
    Racers,
    Readers,
    Remakers,
    Rereaders,
    Senders,
    TopicPlan,
    Transactors,
    Trimmers,
    Workers,
    WorkloadOptions,
)

HOUR_S = 3600.0


@dataclass(frozen=True, slots=True)
class Scenario:
    """One scenario."""

    name: str
    summary: str
    profile: Profile
    duration_s: float
    """Time until the last fault is healed. Recovery and the final reading take additional time."""
    workload: WorkloadOptions = field(default_factory=WorkloadOptions)
    nodes: int = 3
    spare: int = 0
    """Further nodes that are configured but not started, for faults that add nodes."""
    hosts: tuple[str, ...] = ("c1", "c2")
    """Names of simulated client hosts. Each has proxies of its own, so that faults can cut it off."""
    disk: DiskKind = DiskKind.PLAIN
    disk_bytes: int = DEFAULT_BYTES
    limits: Mapping[str, int] = field(default_factory=dict)
    """Settings for the `limits` section of the nodes' configuration."""
    tail_s: float = 20.0
    """How long the load continues after the last fault is healed, so that recovery can be measured."""
    quick: bool = False
    """Whether the tests run it."""
    kafka: bool = False
    """Whether it has Kafka's clients."""
    direct: bool = False
    """Whether nodes reach each other without proxies."""
    machines: bool = False
    """Whether each node has its own network namespace, which can go silent. Then clients have no proxies either."""
    mirror: MirrorOptions | None = None
    """If this is set, there are two clusters of `nodes` each, and a mirror between them."""
    lasting: bool = False
    """Whether clients must make progress while each fault is still active."""
    backup_every_s: float = 0.0
    """If set, a backup is made for each such part of the duration. The cluster is lost, and each is restored."""
    teams: TeamOptions | None = None
    """If this is set, the cluster has logins, and the workload is that of one team beside a careless one."""

    @property
    def clients(self) -> list[str]:
        """Which of Kafka's clients it has, as penstock.chaos.programs.prepare names them."""
        if not self.kafka:
            return []
        of_groups = [client for members in self.workload.members if members.kafka for client in members.clients]
        remakers = self.workload.remakers
        remaking = [*remakers.writers, *(client for client, _ in remakers.readers)]
        return sorted({"librdkafka", *of_groups, *remaking, *self.workload.program_senders.clients})

    @property
    def missing(self) -> str | None:
        """Why the scenario is not possible here, or None if it is."""
        if self.machines and (reason := machines.missing()):
            return reason
        return next((reason for client in self.clients if (reason := prepare.missing(client))), None)

    def with_faults(self, names: Sequence[str]) -> Scenario:
        """Return the scenario with only these of its faults."""
        weights = {name: weight for name, weight in self.profile.weights.items() if name in names}
        return replace(self, profile=replace(self.profile, weights=weights))


QUICK_LENGTH_S: Range = (2.0, 4.0)
QUICK_PAUSES = dict.fromkeys(("pause-leader", "pause-controller", "pause-node", "pause-coordinator"), (2.5, 3.5))


def _quick(name: str, summary: str, faults: Sequence[str], duration_s: float, **more: object) -> Scenario:
    profile = Profile(dict.fromkeys(faults, 1.0), QUICK_LENGTH_S, QUICK_PAUSES, quiet_s=(2.0, 3.0), warm_up_s=2.0)
    scenario = Scenario(name, summary, profile, duration_s, tail_s=2.0, quick=True)
    return replace(scenario, **more)  # type: ignore[arg-type]  # names of fields


def _long(name: str, summary: str, groups: Sequence[str], **more: object) -> Scenario:
    faults = [fault.name for group in groups for fault in registry.GROUPS[group]]
    scenario = Scenario(name, summary, Profile(dict.fromkeys(faults, 1.0)), 900.0)
    return replace(scenario, **more)  # type: ignore[arg-type]  # names of fields


MIXED = WorkloadOptions(
    senders=(
        Senders(count=2),
        Senders(count=1, keyed=True, compression="lz4"),
        Senders(count=1, rate=80.0, sizes=(200, 4_000), compression="zstd"),
        Senders(count=1, compression="snappy", crash_every_s=20.0),
        Senders(count=1, compression="gzip", idempotent=False),
        Senders(count=1, acks="leader", idempotent=False),
    )
)
"""Different producers: with keys, compressed, closed abruptly now and then, not idempotent, with acks=leader."""
_DROPPING_SENDERS = (
    Senders(count=1, rate=60.0, topics=(SIZED,), sizes=(500, 1_500)),
    Senders(count=1, rate=60.0, topics=(TRIMMED,)),
    Senders(count=1, rate=100.0, topics=(COMPACTED,), sizes=(3_000, 8_000), keyed=True, keys=200, tombstones=0.05),
    Senders(count=1, rate=20.0, topics=(COMPACTED,), keyed=True, keys=200, tombstones=0.2, compression="lz4"),
)
"""Two senders update the same keys, each key about every five seconds. Some keys are deleted for a while."""
_DROPPING_TOPICS = (
    TopicPlan(SIZED, 2, config={"retention_bytes": 256 * 1024}, drops=True),
    TopicPlan(TRIMMED, 2, drops=True),
    TopicPlan(
        COMPACTED,
        2,
        config={"cleanup_policy": "compact", "min_dirty_ratio": 0.2, "delete_retention_ms": 1_500},
        drops=True,
    ),
)


def dropping(options: WorkloadOptions) -> WorkloadOptions:
    """Return the options with additional topics that delete records, by retention, trimming and compaction."""
    return replace(
        options,
        topics=(*options.topics, *_DROPPING_TOPICS),
        senders=(*options.senders, *_DROPPING_SENDERS),
        ends=replace(options.ends, starts=(SIZED, TRIMMED, COMPACTED)),
        rereaders=Rereaders(count=2),
        trimmers=Trimmers(count=1),
    )


DROPPING_LIMITS = {"compaction_interval_ms": 500, "internal_compaction_bytes": 1}
BULKY = WorkloadOptions(senders=(Senders(count=3), Senders(count=1, rate=60.0, sizes=(3_000, 8_000))))
"""A load with which partitions soon have enough data for a segment."""
SPARSE = WorkloadOptions((TopicPlan(ORDERS, 3),), (Senders(count=1, rate=15.0, sizes=(1_000, 3_000)),))
SMALL_JOURNAL = {"store_journal_bytes": 3 * 1024 * 1024}
"""Settings for a journal that wraps every few seconds, so that checkpoints are frequent."""
POWER_LOSSES = ("power-loss-node", "power-loss-all")
GROUPS = (
    Members(count=6, at_first=4, commits=("manual", "auto", "process"), static=2),
    Members(count=3, at_first=2, group="pairs", commits=("manual",), static=0, every_s=5.0),
)
"""Two groups that read the same topic: one whose members change all the time, and one that is mostly stable."""
CHURN = Members(
    count=8,
    at_first=8,
    group="churn",
    commits=("manual", "auto", "process"),
    static=2,
    every_s=1.0,
    paces_s=(0.05, 0.2),
)
QUICK_GROUP = Members(
    count=4,
    at_first=3,
    commits=("manual", "auto", "process"),
    static=1,
    every_s=1.0,
    freeze_s=(0.5, 5.0),
    stall_s=(0.5, 5.0),
)
MOVERS = Members(count=4, group="movers", commits=("transactions",), every_s=2.0, moves_to=MOVED)
TRANSACTIONS = replace(
    WorkloadOptions(
        topics=(TopicPlan(ORDERS, 6), TopicPlan(TRANSFERS, 8), TopicPlan(MOVED, 4)),
        senders=(Senders(count=1, rate=150.0),),
        transactors=Transactors(count=16),
        readers=Readers(count=3, topics=(TRANSFERS,)),
        ends=EndWatchers(topics=(TRANSFERS, MOVED)),
    ).only("senders", "transactors", "readers", "ends"),
    members=(MOVERS,),
)
"""About 200 transactions a second, and a group that copies a topic in transactions."""
RACES = WorkloadOptions(
    topics=(TopicPlan(ORDERS, 2), TopicPlan(ACCOUNTS, 3, config={"key_index": True})),
    senders=(Senders(count=1, rate=20.0),),
    racers=Racers(count=8),
).only("senders")
"""Eight writers race for four accounts. The sender shows what ordinary writes meet meanwhile."""
_MODERATE = {"leave": 2.0, "kill": 2.0, "freeze": 1.0, "stall": 1.0}
"""How often each thing happens to a group's members, relative to the others."""
KAFKA_MEMBERS = Members(
    count=6,
    at_first=4,
    group="kafka",
    commits=("manual",),
    static=2,
    every_s=3.0,
    upsets=_MODERATE,
    freeze_s=(0.5, 3.0),
    stall_s=(0.5, 3.0),
    session_timeout_ms=12_000,
    kafka=(
        {"partition.assignment.strategy": "range"},
        {"partition.assignment.strategy": "cooperative-sticky"},
        {"group.protocol": "consumer"},
    ),
)
"""Members with Kafka's clients. No stall outlasts a session: the member could then go on briefly, as with Kafka."""
KAFKA_MOVERS = replace(
    KAFKA_MEMBERS,
    count=3,
    at_first=2,
    group="kafka-movers",
    commits=("transactions",),
    static=0,
    moves_to=MOVED,
    most_records=(1_000, 400),
    kafka=KAFKA_MEMBERS.kafka[:2],
)
"""Kafka members that copy in large transactions. With small ones, they would never catch up after faults."""
KAFKA = replace(
    WorkloadOptions(
        topics=(TopicPlan(ORDERS, 6), TopicPlan(MOVED, 4)),
        senders=(Senders(count=1, rate=50.0),),
        kafka_senders=KafkaSenders(count=2),
    ).only("senders"),
    members=(KAFKA_MEMBERS, KAFKA_MOVERS),
    remakers=Remakers(("librdkafka",), tuple(("librdkafka", settings) for settings in KAFKA_MEMBERS.kafka)),
)
"""Producers, consumers of every protocol, and transactions of confluent-kafka."""
CLIENTS = replace(
    KAFKA,
    kafka_senders=KafkaSenders(count=1, rate=40.0),
    program_senders=ProgramSenders(("java", "franz-go", "aiokafka")),
    members=(
        replace(
            KAFKA_MEMBERS,
            count=5,
            group="clients",
            static=1,
            every_s=5.0,
            clients=("java", "franz-go", "aiokafka", "librdkafka"),
        ),
        replace(KAFKA_MOVERS, group="client-movers", every_s=6.0, clients=("java", "franz-go", "librdkafka")),
    ),
    remakers=Remakers(
        ("java", "franz-go", "aiokafka"),
        (*(("java", settings) for settings in KAFKA_MEMBERS.kafka[1:]), ("franz-go", {}), ("aiokafka", {})),
    ),
)
"""Like KAFKA, with four of Kafka's clients in three languages, in the same groups."""
_STAYING = replace(KAFKA_MEMBERS, count=1, at_first=1, static=0, every_s=None)
STAYING_CLIENTS = replace(
    CLIENTS,
    kafka_senders=KafkaSenders(count=4, rate=20.0),
    program_senders=replace(CLIENTS.program_senders, rate=10.0, kill_every_s=None),
    members=(
        *(replace(_STAYING, group=client, clients=(client,)) for client in CLIENTS.members[0].clients),
        replace(_STAYING, group="librdkafka-848", kafka=KAFKA_MEMBERS.kafka[2:]),
    ),
    remakers=Remakers(),
)
"""Producers and consumers of the same four clients that are never restarted. Each consumer is alone in its group, so
that no other one can do its work."""
GROUP_LIMITS = {"offsets_topic_partitions": 4}
GROUP_FAULTS = [fault.name for fault in registry.GROUPS["group"]]
CHANGES = [fault.name for fault in registry.GROUPS["change"]]
"""The changes by operators. They come one after the other, without other faults, and clients must not notice them."""
_OF_MIRRORS = ("mirror", "mirror-link", "mirror-node")
_SEPARATE_GROUPS = ("stop", "change", "address", "machine", "queue", "lasting", "damage", "tier", *_OF_MIRRORS)
"""Groups of faults that need scenarios of their own."""
_EVERYTHING = [
    fault.name for group, faults in registry.GROUPS.items() if group not in _SEPARATE_GROUPS for fault in faults
]

PATIENCE_S = 120
"""The usual timeout of an application. Without faults, it is long enough even on a slow machine."""
_PATIENT = WorkloadOptions(
    senders=(Senders(delivery_timeout_ms=1_000 * PATIENCE_S),), appenders=Appenders(timeout_s=PATIENCE_S)
)


def _changing(rate: float) -> WorkloadOptions:
    """Return a load of `rate` records of 5 KB a second, with a delivery timeout of PATIENCE_S, and one group."""
    patience_ms = 1_000 * PATIENCE_S
    senders = Senders(
        count=2, rate=rate / 2, sizes=(4_500, 5_500), delivery_timeout_ms=patience_ms, most_under_way=5_000
    )
    group = Members(
        count=3,
        at_first=3,
        group="steady",
        commits=("manual",),
        static=0,
        every_s=None,
        paces_s=(0.02,),
        most_records=(1_000,),
    )
    return replace(
        WorkloadOptions(topics=(TopicPlan(ORDERS, 6),), senders=(senders,)).only("senders"), members=(group,)
    )


def working(workers: Workers, *senders: Senders) -> WorkloadOptions:
    """Return a load of one queue, with these workers and senders."""
    topics = (TopicPlan(JOBS, 6), TopicPlan(DEAD_JOBS, 2))
    senders = tuple(replace(group, topics=(JOBS,)) for group in senders)
    return WorkloadOptions(topics, senders, workers=(workers,)).only("senders", "workers")


ALL_WORKERS: tuple[WorkerClient, ...] = ("stub", KAFKA_WORKER, "process")
HUNDRED_WORKERS = working(
    Workers(clients=ALL_WORKERS), Senders(count=1, rate=60.0), Senders(count=1, rate=40.0, compression="lz4")
)
KEYED_JOBS = Senders(count=2, rate=25.0, keyed=True, keys=120, delayed=0.05)
"""Each key has a job every few seconds, so some usually wait behind one that is delayed or whose worker has died."""
IN_ORDER = Workers(
    processes=6,
    per_process=8,
    clients=("stub", "process"),
    ordered=True,
    lease_s=3.0,
    max_deliveries=3,
    pace_s=0.2,
    delay_s=3.0,
)
QUEUE_LIMITS = GROUP_LIMITS | {"queues_topic_partitions": 2}
_KILLS = {"kill-queue-node": 4.0, **dict.fromkeys(("kill-leader", "kill-controller", "kill-node", "kill-all"), 1.0)}
_LINKS_AND_PAUSES = {
    "pause-queue-node": 4.0,
    **dict.fromkeys(("pause-leader", "pause-controller", "pause-all-briefly"), 1.0),
    **{fault.name: 1.0 for fault in registry.GROUPS["link"]},
}


_HALF_ALIVE = {"cut-some-links": 8.0, "relapsing": 3.0, "asymmetric": 1.0, "hung-disk": 1.0, "disk-full": 1.0}
"""The weights of the faults that leave a node partly working."""
_STEADY = Members(count=2, at_first=2, commits=("manual",), static=0, every_s=None, paces_s=(0.3,))
LASTING = WorkloadOptions(
    topics=(TopicPlan(ORDERS, 6), TopicPlan(JOBS, 3), TopicPlan(DEAD_JOBS, 1)),
    senders=(Senders(count=1, rate=30.0), Senders(count=1, rate=10.0, topics=(JOBS,))),
    kafka_senders=KafkaSenders(count=1, rate=20.0, delivery_timeout_ms=300_000),
    members=(_STEADY, replace(KAFKA_MEMBERS, count=2, at_first=2, static=0, every_s=None, paces_s=(0.3,))),
    workers=(Workers(processes=2, per_process=4, clients=("stub", KAFKA_WORKER), every_s=24 * HOUR_S),),
).only("senders", "members", "workers")
"""Producers, a group and workers of both protocols. None is disturbed, so each has to make progress. librdkafka's
delivery timeout is long: after a timeout it would resend other records under a new producer epoch, as duplicates."""
_ON_FIVE = replace(
    LASTING,
    topics=tuple(replace(one, replication=5) for one in (*LASTING.topics, TopicPlan(TRANSFERS, 3))),
    transactors=Transactors(count=8, rate=1.0, crash_every_s=None),
)
"""The same with transactions, in topics that survive the loss of two nodes."""
REREADING = WorkloadOptions(
    topics=(TopicPlan(ORDERS, 5), TopicPlan(TRANSFERS, 3)),
    senders=(Senders(count=1, rate=40.0, sizes=(3_000, 8_000)),),
    transactors=Transactors(count=1, rate=3.0),
    members=(_STEADY,),
    rereaders=Rereaders(count=2, topics=(ORDERS,), every_s=3.0),
).only("senders", "transactors", "members", "rereaders")
"""Consumers read a topic from its start again and again. Each of up to five nodes leads one of its partitions."""
_HUNG_READS = Scenario(
    "lasting-reads",
    "one node's reads of older records hang for 60 s: all clients must go on, health must name it",
    Profile({"hung-reads": 1.0}, (60.0, 60.0), quiet_s=(125.0, 125.0), warm_up_s=25.0),
    450.0,
    REREADING,
    limits=GROUP_LIMITS | SMALL_JOURNAL | {"tail_cache_bytes": 1024 * 1024},
    tail_s=10.0,
    lasting=True,
)

RACKS = ("rack-a", "rack-b", "rack-c")
NEAREST = replace(
    dropping(
        WorkloadOptions(
            topics=(TopicPlan(ORDERS, 3), TopicPlan(TRANSFERS, 3)),
            senders=(Senders(count=1, rate=40.0),),
            transactors=Transactors(count=3, rate=4.0, aborted=0.3),
            readers=Readers(count=6, topics=(ORDERS, TRANSFERS)),
            ends=EndWatchers(topics=(ORDERS, TRANSFERS)),
        ).only("senders", "transactors", "readers", "ends")
    ),
    members=(
        replace(KAFKA_MEMBERS, count=3, at_first=3, static=0, every_s=None, clients=("java", "franz-go", "librdkafka")),
        _STEADY,
    ),
    racks=RACKS,
)
"""Each rack has readers of both isolation levels. Groups have Penstock's client and three of Kafka's."""

_IN_TIER: Mapping[str, int] = {"remote_storage": True, "local_retention_bytes": 1}
TIERS = WorkloadOptions(
    topics=(
        TopicPlan(ORDERS, 3, config=_IN_TIER),
        TopicPlan(TRANSFERS, 3, config=_IN_TIER),
        TopicPlan(TRIMMED, 2, config=_IN_TIER, drops=True),
    ),
    senders=(Senders(count=1, rate=30.0, sizes=(8_000, 16_000)), Senders(count=1, rate=20.0, topics=(TRIMMED,))),
    transactors=Transactors(count=2, rate=3.0, aborted=0.3),
    readers=Readers(count=2, topics=(ORDERS, TRANSFERS)),
    ends=EndWatchers(topics=(ORDERS, TRANSFERS), starts=(ORDERS, TRANSFERS, TRIMMED)),
    rereaders=Rereaders(count=2, topics=(ORDERS, TRANSFERS, TRIMMED), every_s=10.0, most_records=100),
    trimmers=Trimmers(count=1, retained=(), every_s=3.0),
).only("senders", "transactors", "readers", "ends", "rereaders", "trimmers")
"""Tiered storage: records leave the disks once they are uploaded, and consumers keep rereading them from the start."""
TIER_LIMITS = GROUP_LIMITS | {"tier_cache_bytes": 4 * 1024 * 1024, "tier_unsaved_ms": 20_000}
"""The cache is so small that rereading has to fetch from remote storage."""
_OF_TIERS = ("kill-backup", "fail-location", "hang-location")


def _lasting(name: str, summary: str, workload: WorkloadOptions) -> Scenario:
    profile = Profile(_HALF_ALIVE, (90.0, 90.0), quiet_s=(125.0, 125.0), warm_up_s=20.0)
    scenario = Scenario(name, summary, profile, 1_800.0, workload, limits=QUEUE_LIMITS, tail_s=125.0)
    return replace(scenario, disk=DiskKind.EXT4, lasting=True, kafka=True)


def _slow(name: str, fault: str, what: str) -> Scenario:
    """Return a scenario with one lasting fault under 100 KB a second to each partition.

    The quiet time is long enough for the controller to forgive a slow leader. Otherwise it would stay away for longer.
    A commit takes seconds here. So the members have the client's default timeouts, and polls large enough to keep up.
    """
    senders = Senders(count=1, rate=60.0, sizes=(9_000, 11_000), delivery_timeout_ms=1_000 * PATIENCE_S)
    members = replace(_STEADY, max_poll_interval_ms=300_000, request_timeout_ms=30_000, most_records=(500,))
    workload = WorkloadOptions(topics=(TopicPlan(ORDERS, 6),), senders=(senders,), members=(members,))
    profile = Profile({fault: 1.0}, (90.0, 90.0), quiet_s=(420.0, 420.0), warm_up_s=20.0)
    summary = f"{what} for 90 s under load: clients must go on, and the cluster must come to rest"
    scenario = Scenario(name, summary, profile, 110.0, workload.only("senders", "members"), limits=GROUP_LIMITS)
    return replace(scenario, tail_s=125.0, disk=DiskKind.EXT4, lasting=True)


_STARVED = _slow("lasting-loss", "starved-links", "the links of one node carry less than its load")


def _of_wrong_clocks(name: str, nodes: int) -> Scenario:
    """The topic takes only timestamps near its leader's time, so a leader that uses a wrong clock stops its writers."""
    near = {"timestamp_before_max_ms": 900_000, "timestamp_after_max_ms": 900_000}
    workload = WorkloadOptions(
        topics=(TopicPlan(ORDERS, 2 * nodes, config=near),), senders=(Senders(count=1, rate=50.0),), members=(_STEADY,)
    ).only("senders", "members")
    profile = Profile({"wrong-clocks": 1.0}, (45.0, 45.0), quiet_s=(10.0, 10.0), warm_up_s=10.0)
    summary = f"a minority of {nodes} clocks stays wrong for 45 s: clients must go on, health must name the nodes"
    return Scenario(name, summary, profile, 340.0, workload, nodes=nodes, limits=GROUP_LIMITS, lasting=True)


def _of_kafka(name: str, clients: str, workload: WorkloadOptions) -> Scenario:
    weights = {fault.name: 1.0 for group in ("process", "link") for fault in registry.GROUPS[group]}
    profile = Profile(weights | {"kill-coordinator": 2.0}, (4.0, 12.0), quiet_s=(8.0, 14.0), warm_up_s=15.0)
    summary = f"{clients}, under faults of nodes and links"
    return Scenario(name, summary, profile, 900.0, workload, limits=GROUP_LIMITS, kafka=True)


def _of_queues(name: str, summary: str, weights: Mapping[str, float], workload: WorkloadOptions) -> Scenario:
    profile = Profile(weights, (2.0, 8.0), quiet_s=(6.0, 12.0), warm_up_s=10.0, overlap=0.2)
    kafka = any(KAFKA_WORKER in workers.clients for workers in workload.workers)
    return Scenario(name, summary, profile, 600.0, workload, limits=QUEUE_LIMITS, tail_s=10.0, kafka=kafka)


MIRRORED = WorkloadOptions(
    topics=(
        TopicPlan(ORDERS, 2),
        TopicPlan(TRANSFERS, 2),
        TopicPlan(TRIMMED, 2, config={"timestamp_type": "append"}, drops=True),
        TopicPlan(COMPACTED, 2, config={"cleanup_policy": "compact", "min_dirty_ratio": 0.2}, drops=True),
    ),
    senders=(
        Senders(count=1, rate=40.0, headers=True, compression="lz4"),
        Senders(count=1, rate=20.0, topics=(TRIMMED,), keyed=True, headers=True),
        Senders(count=1, rate=40.0, topics=(COMPACTED,), sizes=(3_000, 8_000), keyed=True, keys=100, tombstones=0.1),
    ),
    transactors=Transactors(count=2, rate=2.0, aborted=0.25, timeout_ms=6_000),
    trimmers=Trimmers(count=1, every_s=2.0),
    members=(
        Members(group="first", topics=(ORDERS, TRANSFERS), paces_s=(0.2,), most_records=(500,)),
        Members(group="second", topics=(ORDERS, TRIMMED, COMPACTED), paces_s=(0.4,), most_records=(500,)),
    ),
).only("senders", "transactors", "trimmers", "members")
"""Tombstones are kept for longer than a run, since a mirror that lags by more may refuse to promote (rule 68 of
docs/internals/replication-rules.md)."""


def _of_mirrors(name: str, summary: str, options: MirrorOptions) -> Scenario:
    weights = {fault.name: 1.0 for group in _OF_MIRRORS for fault in registry.GROUPS[group]}
    profile = Profile(weights, (1.5, 6.0), {"silence-target": (2.0, 12.0)}, (1.0, 2.0), warm_up_s=1.0, overlap=0.5)
    limits = GROUP_LIMITS | DROPPING_LIMITS
    return Scenario(name, summary, profile, 300.0, MIRRORED, limits=limits, tail_s=5.0, direct=True, mirror=options)


_BANK = WorkloadOptions(
    topics=(
        TopicPlan(bank.ARCHIVE, 4, config={"cleanup_policy": "compact"}),
        TopicPlan(
            bank.BALANCES, bank.PARTITIONS, config={"cleanup_policy": "compact", "min_dirty_ratio": 0.1}, drops=True
        ),
        TopicPlan(bank.ENTRIES, bank.PARTITIONS),
        TopicPlan(ORDERS, bank.PARTITIONS),
    ),
    senders=(
        Senders(count=1, rate=10.0),
        Senders(count=1, rate=5.0, topics=(bank.BALANCES,), sizes=(60_000, 80_000), keyed=True, keys=8),
    ),
).only("senders")
"""The large records make each partition of the balances due for compaction every few seconds."""
_BACKUPS = Scenario(
    "backups",
    "backups of exactly-once programs while nodes and backups are killed; the cluster is lost, and each is restored",
    Profile(
        dict.fromkeys(("kill-leader", "kill-coordinator", "kill-controller", "kill-queue-node", "pause-node"), 1.0),
        QUICK_LENGTH_S,
        QUICK_PAUSES,
        quiet_s=(4.0, 10.0),
        warm_up_s=0.0,
    ),
    780.0,
    _BANK,
    hosts=("c1",),
    limits=QUEUE_LIMITS | {"transactions_topic_partitions": 4, "compaction_interval_ms": 500},
    kafka=True,
    backup_every_s=12.0,
)

_SHOP = WorkloadOptions(
    topics=(TopicPlan(ORDERS, 3), TopicPlan(TRANSFERS, 2)),
    senders=(Senders(count=1, rate=10.0, keyed=True, delivery_timeout_ms=60_000),),
    kafka_senders=KafkaSenders(count=1, rate=20.0),
    transactors=Transactors(count=1, rate=2.0, crash_every_s=None, timeout_ms=120_000, delivery_timeout_ms=60_000),
    prefix=f"{SHOP}.",
).only("senders", "transactors")
_TEAMS = Scenario(
    "teams",
    "a careless team with quotas takes all that it can while nodes are killed and frozen: another must not notice it",
    Profile(
        dict.fromkeys(("kill-leader", "kill-controller", "restart-node", "pause-leader"), 1.0),
        (2.0, 6.0),
        {"pause-leader": (4.0, 8.0)},
        quiet_s=(10.0, 16.0),
        warm_up_s=2.0,
    ),
    120.0,
    _SHOP,
    spare=1,
    hosts=("c1",),
    limits=TEAM_LIMITS,
    kafka=True,
    teams=TeamOptions(),
)

_ALL: tuple[Scenario, ...] = (
    Scenario("control", "no faults: everything must be acknowledged", Profile({}), 60.0, _PATIENT, tail_s=0.0),
    Scenario(
        "combined",
        "faults of processes, membership, links, disks, clocks and groups, also two at once, under a mixed load",
        Profile(dict.fromkeys(_EVERYTHING, 1.0), (3.0, 9.0), quiet_s=(7.0, 11.0), warm_up_s=10.0, overlap=0.4),
        900.0,
        replace(dropping(MIXED), members=GROUPS),
        spare=1,
        disk=DiskKind.EXT4,
        limits=DROPPING_LIMITS | GROUP_LIMITS,
    ),
    _lasting(
        "lasting",
        "one node stays half alive for 90 s: clients must go on, the cluster must come to rest, health must name it",
        LASTING,
    ),
    _lasting("nearest-lasting", "the same while groups read from followers", replace(LASTING, racks=RACKS)),
    Scenario(
        "two-of-five",
        "two of five voters stay down for 50 s: groups, queues and transactions must go on",
        Profile({"lose-minority": 1.0}, (50.0, 50.0), quiet_s=(25.0, 25.0), warm_up_s=20.0),
        380.0,
        _ON_FIVE,
        nodes=5,
        limits=QUEUE_LIMITS,
        kafka=True,
        lasting=True,
    ),
    _STARVED,
    replace(_STARVED, name="lasting-loss-five", summary="the same among five nodes", nodes=5),
    _slow("lasting-slow-disks", "slow-disks-all", "all disks are slow"),
    _HUNG_READS,
    replace(_HUNG_READS, name="lasting-reads-five", summary="the same among five nodes", nodes=5),
    _long("processes", "nodes are killed, frozen, restarted", ["process"]),
    _long("links", "links are cut, slow, broken again and again", ["link"]),
    _long("disks", "full disks, failing and slow syncs, damage, loss of power", ["disk"], disk=DiskKind.EXT4),
    Scenario(
        "power",
        "a loss of power every few seconds, amid checkpoints, while records go by retention, trimming and compaction",
        Profile(dict.fromkeys(POWER_LOSSES, 1.0), (0.5, 2.0), quiet_s=(6.0, 12.0), warm_up_s=10.0),
        600.0,
        dropping(WorkloadOptions(senders=(Senders(count=2), Senders(count=1, rate=20.0, sizes=(3_000, 8_000))))),
        disk=DiskKind.EXT4,
        limits=DROPPING_LIMITS | {"store_journal_bytes": 16 * 1024 * 1024},
    ),
    Scenario(
        "damage",
        "segments of all nodes are damaged at once, with kills and losses of power during the repairs",
        Profile({"bad-blocks": 1.0}, (1.0, 4.0), quiet_s=(3.0, 8.0), warm_up_s=20.0),
        300.0,
        dropping(SPARSE.only("senders", "readers", "ends")),
        disk=DiskKind.EXT4,
        limits=DROPPING_LIMITS | SMALL_JOURNAL,
    ),
    _long("clocks", "clocks jump", ["clock"]),
    _of_wrong_clocks("wrong-clocks", 3),
    _of_wrong_clocks("wrong-clocks-of-five", 5),
    _long("membership", "nodes are added, drained, removed; leaderships move", ["membership"], spare=1),
    _long("addresses", "nodes come back at other addresses, one or all", ["address"], direct=True),
    _long("silence", "machines lose power or are replaced, and come back", ["machine"], direct=True, machines=True),
    Scenario(
        "changes",
        "each change that operators make, under 5 MB/s, with the controller killed in the middle: no client may notice",
        Profile(dict.fromkeys(CHANGES, 1.0), (1.0, 1.0), quiet_s=(3.0, 3.0), warm_up_s=13.0),
        44.0,
        _changing(1_000.0),
        spare=1,
        limits=GROUP_LIMITS,
        tail_s=5.0,
    ),
    Scenario(
        "dropping",
        "faults of processes, links and disks while records go by retention, trimming and compaction",
        Profile(
            {fault.name: 1.0 for group in ("process", "link", "disk") for fault in registry.GROUPS[group]},
            (5.0, 12.0),
            quiet_s=(10.0, 16.0),
            warm_up_s=15.0,
            overlap=0.2,
        ),
        900.0,
        dropping(WorkloadOptions(senders=(Senders(count=2),))),
        disk=DiskKind.EXT4,
        limits=DROPPING_LIMITS,
    ),
    Scenario(
        "churn",
        "no faults of nodes: 8 members of a group over 48 partitions, one joins, leaves, dies or freezes each second",
        Profile({}),
        60.0,
        replace(
            WorkloadOptions(topics=(TopicPlan(ORDERS, 48),), senders=(Senders(count=2, rate=200.0),)).only("senders"),
            members=(CHURN,),
        ),
        tail_s=0.0,
    ),
    Scenario(
        "groups",
        "consumer groups whose members come, go, die and freeze; coordinators and links too; rebalance storms",
        Profile(
            {
                **dict.fromkeys(GROUP_FAULTS, 3.0),
                **{fault.name: 1.0 for group in ("process", "link") for fault in registry.GROUPS[group]},
            },
            (4.0, 12.0),
            quiet_s=(8.0, 14.0),
            warm_up_s=15.0,
            overlap=0.3,
        ),
        900.0,
        replace(WorkloadOptions(senders=(Senders(count=3),)).only("senders", "ends", "changers"), members=GROUPS),
        limits=GROUP_LIMITS,
    ),
    Scenario(
        "transactions",
        "transactions over many partitions and a group while nodes, coordinators and programs are killed",
        Profile(
            {
                **dict.fromkeys(("kill-leader", "kill-node", "kill-coordinator"), 3.0),
                **{fault.name: 1.0 for group in ("process", "link") for fault in registry.GROUPS[group]},
            },
            (4.0, 12.0),
            quiet_s=(8.0, 14.0),
            warm_up_s=15.0,
            overlap=0.2,
        ),
        900.0,
        TRANSACTIONS,
        limits=GROUP_LIMITS,
    ),
    Scenario(
        "keys",
        "writers race for accounts by key, through kills, pauses and cut links: the totals must be exact",
        Profile(
            {
                **{fault.name: 1.0 for group in ("process", "link") for fault in registry.GROUPS[group]},
                **dict.fromkeys(("kill-leader", "pause-leader", "cut-node"), 6.0),
            },
            (3.0, 8.0),
            quiet_s=(3.0, 6.0),
            warm_up_s=5.0,
            overlap=0.2,
        ),
        600.0,
        RACES,
    ),
    _of_kafka("kafka", "producers, groups and transactions of confluent-kafka", KAFKA),
    _of_kafka("clients", "Kafka's Java client, librdkafka, franz-go and aiokafka together", CLIENTS),
    Scenario(
        "full-stop",
        "all nodes stop with SIGTERM and start again: each of Kafka's four clients must go on without a restart",
        Profile({"stop-all": 1.0}, (2.0, 8.0), quiet_s=(30.0, 30.0), warm_up_s=60.0),
        300.0,
        STAYING_CLIENTS,
        limits=GROUP_LIMITS,
        tail_s=30.0,
        kafka=True,
    ),
    replace(
        _of_kafka("nearest", "consumers of both protocols read from followers", NEAREST),
        limits=GROUP_LIMITS | DROPPING_LIMITS,
    ),
    Scenario(
        "tiers",
        "records go to a tier while nodes and the backup service are killed, and the location hangs or fails",
        Profile(
            dict.fromkeys((*_OF_TIERS, "kill-in-turn", "kill-leader", "kill-all", "pause-leader", "cut-node"), 1.0),
            (2.0, 12.0),
            quiet_s=(4.0, 8.0),
            warm_up_s=10.0,
            overlap=0.4,
        ),
        300.0,
        TIERS,
        limits=TIER_LIMITS,
    ),
    Scenario(
        "tiers-lasting",
        "the backup service or the location stays away for 44 s: producers must go on, health must say why",
        Profile(dict.fromkeys(_OF_TIERS, 1.0), (44.0, 44.0), quiet_s=(15.0, 15.0), warm_up_s=50.0),
        215.0,
        TIERS,
        limits=TIER_LIMITS,
        tail_s=75.0,
        lasting=True,
    ),
    _of_queues(
        "queues",
        "100 workers of both protocols on one queue while nodes and workers are killed",
        _KILLS,
        HUNDRED_WORKERS,
    ),
    _of_queues("queue-links", "the same workers while links fail and nodes freeze", _LINKS_AND_PAUSES, HUNDRED_WORKERS),
    _of_queues(
        "queue-order",
        "an ordered queue with delays and dead letters, under faults of nodes, links and workers",
        _KILLS | {"pause-queue-node": 2.0, "cut-node": 2.0, "reset-links": 1.0, "rolling-restart": 1.0},
        working(IN_ORDER, KEYED_JOBS),
    ),
    replace(
        Scenario("quick-control", "no faults: everything must be acknowledged", Profile({}), 8.0, _PATIENT, tail_s=0.0),
        quick=True,
    ),
    _of_mirrors(
        "mirror",
        "topics, groups and producers move to a second cluster while the mirror, its links and nodes fail",
        MirrorOptions(),
    ),
    _of_mirrors(
        "mirror-failover",
        "the same faults; then the source is lost under load, and the second cluster is promoted by force",
        MirrorOptions(loses_source=True),
    ),
    _BACKUPS,
    replace(_BACKUPS, name="quick-backups", summary="the run of `backups` with four of them", duration_s=48.0),
    _TEAMS,
    replace(
        _TEAMS,
        name="quick-teams",
        summary="the two teams of `teams` without faults: no call of the careful one may fail",
        profile=Profile({}),
        duration_s=5.0,
        limits=TEAM_LIMITS | {"session_timeout_ms": 30_000, "replica_lag_max_ms": 30_000},  # no stall moves a leader
    ),
    _quick("quick-kills", "kill -9", ["kill-leader", "kill-controller", "kill-all"], 22.0),
    _quick("quick-pauses", "frozen processes", ["pause-leader", "pause-controller"], 16.0),
    _quick("quick-restarts", "orderly restarts", ["rolling-restart"], 20.0),
    _quick("quick-cuts", "partitions", ["cut-node", "ring", "asymmetric", "cut-client"], 30.0),
    _quick("quick-links", "bad links", ["slow-link", "reset-links", "narrow-link", "limit-data"], 30.0),
    _quick(
        "quick-power", "loss of power", POWER_LOSSES, 24.0, workload=BULKY, disk=DiskKind.EXT4, limits=SMALL_JOURNAL
    ),
    _quick(
        "quick-disks",
        "full, failing and slow disks",
        ["disk-full", "fsync-errors", "slow-disk"],
        26.0,
        workload=BULKY,
        disk=DiskKind.EXT4,
        limits=SMALL_JOURNAL,
    ),
    _quick(
        "quick-full",
        "full nodes give replicas to an added one",
        ["move-off-full"],
        12.0,
        workload=BULKY,
        disk=DiskKind.EXT4,
        limits=SMALL_JOURNAL,
        spare=1,
    ),
    _quick(
        "quick-damage", "damaged and lost disks", ["bit-flips", "lost-disk"], 24.0, workload=BULKY, limits=SMALL_JOURNAL
    ),
    _quick("quick-clocks", "clocks that jump", ["clock-jump", "clock-strobe"], 16.0),
    _quick(
        "quick-dropping",
        "kill -9 while records go by retention, trimming and compaction",
        ["kill-leader", "kill-node"],
        16.0,
        workload=dropping(WorkloadOptions(senders=(Senders(count=1, rate=50.0),))),
        limits=DROPPING_LIMITS,
    ),
    _quick(
        "quick-groups",
        "a consumer group whose members come, go, die and freeze; its coordinator too; a rebalance storm",
        ["kill-coordinator", "rebalance-storm"],
        18.0,
        workload=replace(
            WorkloadOptions(topics=(TopicPlan(ORDERS, 8),), senders=(Senders(count=1, rate=150.0),)).only("senders"),
            members=(QUICK_GROUP,),
        ),
        limits=GROUP_LIMITS,
        profile=Profile(
            dict.fromkeys(("kill-coordinator", "rebalance-storm"), 1.0),
            QUICK_LENGTH_S,
            quiet_s=(2.0, 3.0),
            warm_up_s=5.0,
        ),
    ),
    _quick(
        "quick-transactions",
        "kill -9 of leaders, coordinators and programs in the middle of transactions",
        ["kill-leader", "kill-coordinator", "kill-all"],
        24.0,
        workload=replace(
            TRANSACTIONS,
            transactors=Transactors(count=6, rate=8.0, crash_every_s=4.0),
            members=(replace(MOVERS, count=3, at_first=2, every_s=1.5),),
        ),
        limits=GROUP_LIMITS,
    ),
    _quick(
        "quick-keys",
        "writers race for accounts while leaders are killed, frozen and cut off",
        ["kill-leader", "pause-leader", "cut-node"],
        20.0,
        workload=RACES,
    ),
    _quick(
        "quick-queues",
        "kill -9 of the coordinator and the workers of an ordered queue with delays and dead letters",
        ["kill-queue-node"],
        11.0,
        workload=working(
            replace(
                IN_ORDER,
                processes=3,
                per_process=4,
                clients=ALL_WORKERS,
                lease_s=2.0,
                pace_s=0.1,
                delay_s=1.0,
                freeze_s=(0.5, 3.0),
            ),
            replace(KEYED_JOBS, delay_s=2.0),
        ),
        limits=QUEUE_LIMITS,
        kafka=True,
    ),
    _quick(
        "quick-kafka",
        "kill -9 of leaders and coordinators under producers, groups and transactions of confluent-kafka",
        ["kill-leader", "kill-coordinator"],
        20.0,
        workload=KAFKA,
        limits=GROUP_LIMITS,
        kafka=True,
        quick=False,  # longer than the others: its clients take their time after each death of a coordinator
    ),
    _quick(
        "quick-clients",
        "kill -9 of leaders and coordinators under Kafka's Java client, librdkafka, franz-go and aiokafka together",
        ["kill-leader", "kill-coordinator"],
        20.0,
        workload=CLIENTS,
        limits=GROUP_LIMITS,
        kafka=True,
        quick=False,  # as above
    ),
    _quick(
        "quick-changes",
        "each change that operators make, with the controller killed in the middle: no client may notice",
        CHANGES,
        6.8,
        profile=Profile(dict.fromkeys(CHANGES, 1.0), (0.3, 0.3), quiet_s=(0.3, 0.3), warm_up_s=2.0),
        workload=_changing(100.0),
        limits=GROUP_LIMITS,
        spare=1,
    ),
    _quick(
        "quick-addresses",
        "nodes come back at other addresses",
        (),
        16.0,
        profile=Profile({"new-address": 1.0, "new-addresses": 1.0}, (2.0, 2.0), quiet_s=(7.0, 7.0), warm_up_s=2.0),
        direct=True,
    ),
    _quick(
        "quick-silence",
        "a machine loses power, and comes back at another address",
        (),
        7.0,
        profile=Profile({"lost-machine": 1.0}, (4.0, 4.0), quiet_s=(12.0, 12.0), warm_up_s=2.0),
        workload=WorkloadOptions(senders=(Senders(count=2, rate=50.0),)),
        limits={"preferred_leader_delay_ms": 1_000},
        tail_s=9.0,
        direct=True,
        machines=True,
    ),
    _quick(
        "quick-mirror",
        "the move of `mirror` between two single nodes, while the mirror is killed and its answers are lost",
        (),
        7.0,
        profile=Profile({"kill-mirror": 1.0, "silence-target": 1.0}, (0.5, 1.0), quiet_s=(0.5, 1.0), warm_up_s=0.0),
        workload=replace(MIRRORED, topics=tuple(replace(topic, replication=1) for topic in MIRRORED.topics)),
        nodes=1,
        limits=GROUP_LIMITS | DROPPING_LIMITS,
        tail_s=1.0,
        mirror=MirrorOptions(backlog_s=1.0, quiet_s=0.5),
        quick=False,  # longer than the others: it starts the program six times or more
    ),
    _quick("quick-membership", "a node is added, replicas move", ["add-node", "move-replicas"], 20.0, spare=1),
)

SCENARIOS: Mapping[str, Scenario] = {scenario.name: scenario for scenario in _ALL}
