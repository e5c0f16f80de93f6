"""All metric families of a node: the name, labels and help text of each, and where its values come from."""

import asyncio
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate

from prometheus_client import Metric
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily

from penstock import __version__, _system
from penstock.node.coordinators.group.membership.core import group_state
from penstock.node.coordinators.transaction.states import TransactionMetadata
from penstock.node.guard.access.token_uses import UsedToken
from penstock.node.listeners.metrics.partition_counts import (
    OFFLINE,
    UNDER_MIN_ISR,
    WITHOUT_ROOM,
    PartitionChangeCounter,
    problem_counts,
)
from penstock.node.listeners.metrics.queue_counts import PriorityBacklog, QueueStats
from penstock.node.network.tls.credentials import CertificateFiles
from penstock.node.partitions import Partition
from penstock.node.partitions.scrub.scrubber import Scrubber
from penstock.node.partitions.tier.cache import TierCache
from penstock.node.process.clock import loop_s
from penstock.node.process.counters import MAX_TOPICS, OTHER_TOPICS, NodeCounters
from penstock.node.process.usage import StoreUsage, open_files
from penstock.node.services.health.group_lags import GroupLagMonitor
from penstock.node.services.health.selection import LATE_S, Urgency, choose
from penstock.node.services.health.tier_health import TierHealthMonitor
from penstock.protocol.count_limits import Count
from penstock.protocol.prefix_quotas import QuotaUsage
from penstock.raft.metadata.image import EMPTY_IMAGE, MetadataImage
from penstock.raft.metadata.view import MetadataCache
from penstock.storage import Log
from penstock.storage.durations import BOUNDS_S, DurationHistogram
from penstock.v1 import common_pb2
from penstock.v1 import group_service_pb2 as pb
from penstock.v1.backup_service_pb2 import BackupReport, TierLocationState
from penstock.v1.cluster_service_pb2 import HealthProblem
from penstock.v1.mirror_service_pb2 import MirroredTopic, MirrorStatus

# ---- families from rows
#
# A metric without rows is shown too, so that its name is known.

type Rows = Iterable[tuple[Sequence[str], float]]
"""The rows of a metric: each has the values of its labels, and its value."""
_LIKE_AN_ESCAPE = re.compile(r"\\(?=x[0-9a-f]{2}|u[0-9a-f]{4}|U[0-9a-f]{8})")


def _label(text: str) -> str:
    """Escape what could control a terminal. Prometheus's formats do that only for line feeds.

    Different texts stay different, unlike with `printable`: of two series with the same labels, Prometheus drops one.
    """
    if text.isprintable() and "\\" not in text:
        return text
    unambiguous = _LIKE_AN_ESCAPE.sub(r"\\x5c", text)
    return "".join(one if one.isprintable() or one == "\n" else _escape(ord(one)) for one in unambiguous)


def _escape(code: int) -> str:
    if code < 1 << 8:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 1 << 16 else f"\\U{code:08x}"


def gauge(name: str, text: str, labels: Sequence[str], rows: Rows) -> GaugeMetricFamily:
    """Return a gauge family."""
    family = GaugeMetricFamily(name, text, labels=labels)
    for values, value in rows:
        family.add_metric([_label(one) for one in values], value)
    return family


def counter(name: str, text: str, labels: Sequence[str], rows: Rows) -> CounterMetricFamily:
    """Return a counter family. `name` is without `_total`."""
    family = CounterMetricFamily(name, text, labels=labels)
    for values, value in rows:
        family.add_metric([_label(one) for one in values], value)
    return family


def histogram(name: str, text: str, durations: DurationHistogram) -> HistogramMetricFamily:
    """Return a histogram family of durations in seconds."""
    bounds = [*map(str, BOUNDS_S), "+Inf"]
    return HistogramMetricFamily(
        name, text, buckets=list(zip(bounds, accumulate(durations.counts), strict=True)), sum_value=durations.total_s
    )


# ---- the cluster and its partitions


@dataclass(frozen=True, slots=True)
class ClusterMetricsSource:
    """The parts of the node from which the cluster's metrics are read."""

    node_id: int
    cluster_id: str
    rack: str
    view: MetadataCache
    controller: Callable[[], int | None]
    term: Callable[[], int]
    is_serving: Callable[[], bool]
    partitions: Callable[[], Iterable[Partition]]


class ClusterMetrics:
    """The metrics of the node's role and its partitions. Changes are counted from its creation on."""

    def __init__(self, source: ClusterMetricsSource) -> None:
        self._source = source
        self._changes = PartitionChangeCounter(source.node_id)
        self._counted_image = EMPTY_IMAGE
        self._counted_as_controller = False
        self._problems: Counter[str] = Counter()
        """The problem counts of that image, cached because counting is slow with many partitions."""
        self.close = source.view.subscribe(self._changes.on_view)

    def metrics(self) -> Iterator[Metric]:
        """Return the present values."""
        source, image = self._source, self._source.view.image
        controller = source.controller()
        info = (source.cluster_id, str(source.node_id), source.rack, __version__)
        yield gauge("penstock_node_info", "Always 1", ("cluster_id", "node_id", "rack", "version"), [(info, 1)])
        yield GaugeMetricFamily("penstock_serving", "1 while the node serves clients", source.is_serving())
        yield GaugeMetricFamily("penstock_controller", "1 if this node is the controller", controller == source.node_id)
        yield GaugeMetricFamily(
            "penstock_controller_known", "1 if this node knows a controller", controller is not None
        )
        text = "The Raft term. It rises with each election of a controller"
        yield GaugeMetricFamily("penstock_controller_term", text, source.term())
        yield GaugeMetricFamily(
            "penstock_metadata_version", "Metadata version that the node has applied", image.version
        )
        yield from self._replicas()
        if source.is_serving():  # otherwise the metadata may be outdated
            yield from self._state(image, is_controller=controller == source.node_id)
        yield from self._changes_so_far()

    def _replicas(self) -> Iterator[Metric]:
        roles = Counter(partition.role.value for partition in self._source.partitions())
        text = "Replicas on this node. Idle ones wait for a leader"
        names = {"leader": "leading", "follower": "following", "idle": "idle", "entering": "entering"}
        yield gauge("penstock_replicas", text, ("role",), [((name,), roles[role]) for name, role in names.items()])

    def _state(self, image: MetadataImage, *, is_controller: bool) -> Iterator[Metric]:
        fenced = sum(node.fenced for node in image.nodes.values())
        rows = [(("serving",), len(image.nodes) - fenced), (("fenced",), fenced)]
        yield gauge("penstock_nodes", "Nodes of the cluster, as this one knows them", ("state",), rows)
        problems = self._problems_of(image, is_controller=is_controller)
        lacking = problems.total() - problems[OFFLINE] - problems[WITHOUT_ROOM]
        refusing = problems[UNDER_MIN_ISR] + problems[WITHOUT_ROOM]
        for name, count, text in (
            ("under_replicated", lacking, "that this node leads and that lack a replica"),
            ("under_min_isr", refusing, "led here that refuse writes, for lack of in-sync replicas with room"),
            ("offline", problems[OFFLINE], "without a leader. Only the controller counts them"),
        ):
            yield GaugeMetricFamily(f"penstock_partitions_{name}", f"Partitions {text}", count)

    def _problems_of(self, image: MetadataImage, *, is_controller: bool) -> Counter[str]:
        if self._counted_image is not image or self._counted_as_controller is not is_controller:
            self._counted_image, self._counted_as_controller = image, is_controller
            self._problems = problem_counts(image, self._source.node_id, is_controller=is_controller)
        return self._problems

    def _changes_so_far(self) -> Iterator[Metric]:
        changes = self._changes
        yield CounterMetricFamily("penstock_leader_elections", "Leaderships that this node got", changes.elections)
        text = "Times that the in-sync replicas of a partition that this node leads"
        yield CounterMetricFamily("penstock_isr_shrinks", f"{text} lost one", changes.isr_shrinks)
        yield CounterMetricFamily("penstock_isr_expansions", f"{text} gained one", changes.isr_expansions)


# ---- traffic, requests and durations since the node's start

_TOPIC = ("topic",)
_CALL = ("protocol", "call")


def traffic_metrics(counters: NodeCounters, commits: DurationHistogram) -> Iterator[Metric]:
    """Return the traffic metrics. `commits` has the durations of the store's commits."""
    yield from _topics(counters)
    yield from _requests(counters)
    yield histogram(
        "penstock_produce_latency_seconds",
        "Time from the append of a batch until it is acknowledged, for acks ALL and LEADER",
        counters.acknowledging,
    )
    yield histogram(
        "penstock_replication_latency_seconds",
        "Time from when a batch is durable on its leader until all in-sync replicas have it",
        counters.replicating,
    )
    yield histogram(
        "penstock_store_commit_duration_seconds",
        "Duration of the store's commits, including fsync at durability commit. Waiting batches share a commit",
        commits,
    )


def _topics(counters: NodeCounters) -> Iterator[Metric]:
    texts = {
        "received_batches": "Batches appended by this node as a leader",
        "received_records": "Records appended by this node as a leader",
        "received_bytes": "Bytes of the batches appended by this node as a leader, as the client compressed them",
        "sent_records": "Records sent to consumers",
        "sent_bytes": "Bytes of the batches sent to consumers",
    }
    topics = list(counters.topics.items())
    for what, text in texts.items():
        rows = [((name,), getattr(counted, what)) for name, counted in topics]
        yield counter(f"penstock_topic_{what}", text, _TOPIC, rows)
    yield counter(
        "penstock_rack_sent_bytes",
        "Bytes of the batches sent to consumers in this node's rack, in another one, or in an unknown one",
        ("consumer_rack",),
        [((where,), size) for where, size in counters.sent_bytes.items()],
    )


def topic_size_metrics(logs: Iterable[Log], image: MetadataImage) -> Iterator[Metric]:
    """Return the bytes of each topic on this node: the largest by name, and the others together."""
    sizes: Counter[str] = Counter()
    for log in logs:
        if (topic := image.topics.get(log.key.topic_id)) is not None:
            sizes[topic.name] += log.stored_bytes
    rows = [((name,), size) for name, size in sizes.most_common(MAX_TOPICS)]
    if left_out := len(sizes) - len(rows):
        rows.append(((OTHER_TOPICS,), sizes.total() - sum(size for _, size in rows)))
    yield gauge("penstock_topic_stored_bytes", "Bytes of a topic's replicas on this node's disk", _TOPIC, rows)
    yield GaugeMetricFamily(
        "penstock_topic_sizes_left_out", f"Topics whose bytes are summed as {OTHER_TOPICS}", left_out
    )


def key_index_metrics(partitions: Iterable[Partition]) -> Iterator[Metric]:
    """Return how far the indexes of keys on this node are behind, for the topics that are furthest."""
    lags: Counter[str] = Counter()
    for partition in partitions:
        if partition.key_index is not None:
            lags[partition.topic_name] += partition.key_index.lag
    rows = [((name,), lag) for name, lag in lags.most_common(MAX_TOPICS)]
    yield gauge("penstock_key_index_lag", "Committed offsets that a topic's indexes on this node lack", _TOPIC, rows)


def _requests(counters: NodeCounters) -> Iterator[Metric]:
    yield counter(
        "penstock_requests", "Requests and streams of clients that have begun", _CALL, counters.requests.items()
    )
    yield gauge(
        "penstock_requests_in_progress",
        "Requests and streams that have not ended. Each producer, consumer and group member has a stream",
        _CALL,
        counters.running.items(),
    )
    yield counter(
        "penstock_request_errors",
        "Errors that clients got, also for single batches and partitions, with the reason or Kafka's code",
        (*_CALL, "reason"),
        counters.errors.items(),
    )
    yield counter(
        "penstock_coordinator_restarts",
        "Coordinators that began again after an unexpected error. The log has the error",
        _TOPIC,
        [((topic,), count) for topic, count in counters.restarts.items()],
    )


# ---- the groups and transactions that this node coordinates

_GROUP_STATES = {
    "empty": pb.GROUP_STATE_EMPTY,
    "rebalancing": pb.GROUP_STATE_REBALANCING,
    "stable": pb.GROUP_STATE_STABLE,
}
_GROUP_TOPIC = ("group", "topic")


def group_metrics(lags: GroupLagMonitor) -> Iterator[Metric]:
    """Return the groups' members, and their lag as last measured."""
    coordinated = lags.groups()
    states = Counter(map(group_state, coordinated))
    rows = [((name,), states[state]) for name, state in _GROUP_STATES.items()]
    yield gauge("penstock_groups", "Consumer groups that this node coordinates", ("state",), rows)
    groups = lags.chosen(coordinated)
    members = [((one.group_id,), len(one.members)) for one in groups]
    yield gauge("penstock_group_members", "Members of a consumer group", ("group",), members)
    text = "Whether a consumer group was used once, for less than a day, and has no members"
    finished = [((one.group_id,), int(lags.is_finished(one))) for one in groups]
    yield gauge("penstock_group_finished", text, ("group",), finished)
    topic_lags = lags.shown(groups)
    text = "Records of a topic that a consumer group has not read yet"
    records = [((group_id, lag.topic), lag.records) for group_id, lag in topic_lags]
    yield gauge("penstock_group_lag_records", text, _GROUP_TOPIC, records)
    text = "Age of the oldest record of a topic that a consumer group has not read yet"
    seconds = [((group_id, lag.topic), lag.seconds) for group_id, lag in topic_lags if lag.seconds is not None]
    yield gauge("penstock_group_lag_seconds", text, _GROUP_TOPIC, seconds)


def transaction_metrics(unfinished: Iterable[TransactionMetadata], now_ms: int) -> Iterator[Metric]:
    """Return metrics of the `unfinished` transactions, which have not ended everywhere. `now_ms` is wall time."""
    opened_ms, ending_ms = [], []
    for state in unfinished:
        if state.is_decided:
            ending_ms.append(now_ms - state.updated_ms)
        else:
            opened_ms.append(now_ms - state.started_ms)
    rows = [(("open",), len(opened_ms)), (("ending",), len(ending_ms))]
    yield gauge("penstock_transactions", "Transactions that this node coordinates", ("state",), rows)
    text = "Age of the oldest open transaction. Readers of committed records wait for it"
    yield GaugeMetricFamily("penstock_transaction_open_seconds", text, max(opened_ms, default=0) / 1000)
    text = "Longest time that a committed or aborted transaction has waited for its markers to be written"
    yield GaugeMetricFamily("penstock_transaction_ending_seconds", text, max(ending_ms, default=0) / 1000)


# ---- the queues that this node coordinates

_QUEUE = ("queue",)
_QUEUE_COUNTS = (
    ("waiting_jobs", "waiting", "Jobs of a queue that are neither leased nor given up"),
    ("put_back_jobs", "put_back", "Waiting jobs that were delivered before"),
    ("delayed_jobs", "delayed", "Waiting jobs that are known not to be due"),
    ("leased_jobs", "leased", "Jobs that workers have taken and not settled"),
    ("dead_letters", "dead", "Dead letters that were neither retried nor dropped"),
    ("unwritten_dead_letters", "dying", "Jobs that are given up, and whose dead letters are not written yet"),
    ("open_jobs", "open", "Jobs that count towards the queue's max_open"),
)
_OUTCOMES = ("done", "given_up", "purged", "vanished")


def queue_metrics(stats: QueueStats, cache_limit: int) -> Iterator[Metric]:
    """Return the queues' jobs as last counted. There may be many series, so call it in a thread."""
    yield GaugeMetricFamily("penstock_queues", "Queues that this node coordinates", stats.queues)
    text = "Memory that the contents of jobs take, in all queues of this node"
    yield GaugeMetricFamily("penstock_queue_cache_bytes", text, stats.cached_bytes)
    yield GaugeMetricFamily(
        "penstock_queue_cache_max_bytes",
        "Memory limit for the contents of jobs. What does not fit is read again",
        cache_limit,
    )
    queues = [((one.queue,), one) for one in stats.shown]
    for name, field, text in _QUEUE_COUNTS:
        yield gauge(f"penstock_queue_{name}", text, _QUEUE, [(key, getattr(one.counts, field)) for key, one in queues])
    max_open = [(key, one.settings.max_open) for key, one in queues]
    yield gauge(
        "penstock_queue_max_open_jobs",
        "The max_open of a queue. With so many open jobs, it delivers no new ones",
        _QUEUE,
        max_open,
    )
    ages = [(key, one.counts.oldest_age.ToMilliseconds() / 1000) for key, one in queues]
    yield gauge("penstock_queue_oldest_job_seconds", "Age of the oldest job that is not settled", _QUEUE, ages)
    paused = [(key, int(one.paused)) for key, one in queues]
    yield gauge("penstock_queue_paused", "1 while a queue is paused, and gives no jobs", _QUEUE, paused)
    text = "Workers that hold jobs, wait for some, or have called recently"
    yield gauge("penstock_queue_workers", text, _QUEUE, [(key, one.workers) for key, one in queues])
    ended = [((*key, outcome), getattr(one.counts, outcome)) for key, one in queues for outcome in _OUTCOMES]
    yield counter("penstock_queue_jobs", "Jobs that have left a queue", (*_QUEUE, "outcome"), ended)
    expired = [(key, one.counts.expired) for key, one in queues]
    yield counter("penstock_queue_expired_leases", "Leases that ran out", _QUEUE, expired)
    yield from _priority_metrics(stats.priorities)


def _priority_metrics(backlogs: Sequence[PriorityBacklog]) -> Iterator[Metric]:
    labels, rows = (*_QUEUE, "priority"), [((one.queue, one.priority), one) for one in backlogs]
    text = "Jobs of a priority that are neither leased nor given up"
    yield gauge("penstock_queue_priority_waiting_jobs", text, labels, [(key, one.waiting) for key, one in rows])
    text = "Waiting jobs of a priority that are known not to be due"
    yield gauge("penstock_queue_priority_delayed_jobs", text, labels, [(key, one.delayed) for key, one in rows])
    text, ages = "Age of the oldest unsettled job of a priority", [(key, one.oldest_age_ms / 1000) for key, one in rows]
    yield gauge("penstock_queue_priority_oldest_job_seconds", text, labels, ages)


# ---- tiers


def tier_metrics(monitor: TierHealthMonitor, cache: TierCache) -> Iterator[Metric]:
    """Return the metrics of tiered storage: the data that waits for a backup, and requests to the backup location."""
    text = "Estimated bytes of this node's replicas of tiered topics that no backup has saved yet"
    yield GaugeMetricFamily("penstock_tier_unsaved_bytes", text, sum(monitor.unsaved_bytes.values()))
    text = "Longest time that new records of a tiered partition have waited for a backup"
    yield GaugeMetricFamily("penstock_tier_unsaved_seconds", text, monitor.longest_wait_ms / 1000)
    yield CounterMetricFamily(
        "penstock_tier_requests", "Requests to the folder or bucket in tier.location", cache.requests
    )
    text = "Failed requests to the folder or bucket in tier.location"
    yield CounterMetricFamily("penstock_tier_failed_requests", text, cache.failed_requests)
    yield CounterMetricFamily("penstock_tier_read_bytes", "Bytes read from the tiers", cache.loaded_bytes)


def location_metrics(state: TierLocationState | None) -> Iterator[Metric]:
    """Return when the tiers' location was last written, pruned and verified. Without a state there are no samples."""
    known = state or TierLocationState()
    for name, text, time_ms in (
        ("penstock_tier_backup_time_seconds", "Unix time of the last committed backup", known.created_ms),
        ("penstock_tier_pruned_time_seconds", "Unix time of the last pruning", known.report.pruned_ms),
        (
            "penstock_tier_verified_time_seconds",
            "Unix time since which all objects were read",
            known.report.verified_ms,
        ),
    ):
        yield gauge(name, f"{text}; 0: never", (), [] if state is None else [((), time_ms / 1000)])


def backup_metrics(reports: Sequence[BackupReport]) -> Iterator[Metric]:
    """Return what services and single runs have reported of each location of backups."""
    rows, labels = [((one.location,), one) for one in reports], ("location",)
    text = "Unix time of the last complete backup to a location; 0: none"
    yield gauge("penstock_backup_time_seconds", text, labels, [(key, one.completed_ms / 1000) for key, one in rows])
    intervals = [(key, one.service.every_ms / 1000) for key, one in rows]
    yield gauge("penstock_backup_interval_seconds", "Interval of its backup service; 0: it has none", labels, intervals)
    text = "1 if the last run has made no complete backup"
    yield gauge("penstock_backup_failed", text, labels, [(key, int(bool(one.failure))) for key, one in rows])
    text = "1 if the last pruning has failed"
    yield gauge(
        "penstock_backup_prune_failed", text, labels, [(key, int(bool(one.prune_failure))) for key, one in rows]
    )


# ---- mirrored topics, at the coordinator of their states

MAX_MIRRORS = 1_000
"""How many mirrored topics are shown."""


def _mirror_urgency(topic: MirroredTopic) -> Urgency:
    is_well = topic.status == MirrorStatus.MIRROR_STATUS_FOLLOWING and topic.behind_ms < 1000 * LATE_S
    return Urgency.IDLE if is_well else Urgency.BEHIND


def mirror_metrics(topics: Sequence[MirroredTopic]) -> Iterator[Metric]:
    """Return the mirrors' last known status and lag. There may be many series, so call it in a thread."""
    yield GaugeMetricFamily("penstock_mirrors", "Mirrored topics, at the one node that reports them", len(topics))
    chosen = choose({one.name: _mirror_urgency(one) for one in topics}, MAX_MIRRORS)
    mirrors, labels = [((one.name,), one) for one in topics if one.name in chosen], ("topic",)
    rows = [((*key, MirrorStatus.Name(one.status).removeprefix("MIRROR_STATUS_").lower()), 1) for key, one in mirrors]
    yield gauge("penstock_mirror_status", "1 for the present status of a mirrored topic", (*labels, "status"), rows)
    text = "Offsets of the source that are not copied yet, as the mirror last reported"
    records = [(key, one.behind_records) for key, one in mirrors if not one.is_behind_records_unknown]
    yield gauge("penstock_mirror_lag_records", text, labels, records)
    text = "Lag of a mirrored topic: all records that the source had committed this long ago are copied"
    seconds = [(key, one.behind_ms / 1000) for key, one in mirrors if not one.is_behind_ms_unknown]
    yield gauge("penstock_mirror_lag_seconds", text, labels, seconds)
    stopped = [(key, one.stopped_partitions) for key, one in mirrors]
    yield gauge("penstock_mirror_stopped_partitions", "Partitions that the mirror cannot go on with", labels, stopped)


# ---- health, limits, certificates and tokens


def health_metrics(problems: Sequence[HealthProblem]) -> Iterator[Metric]:
    """Return how many problems and warnings there are of each reason, and the age of the oldest."""
    counts = Counter(problem.reason for problem in problems)
    ages_ms: Counter[str] = Counter()
    for problem in problems:
        ages_ms[problem.reason] = max(ages_ms[problem.reason], problem.age_ms)
    text = "Problems and warnings of this node; on the controller also those of the cluster"
    yield gauge("penstock_health_problems", text, ("reason",), [((reason,), n) for reason, n in counts.items()])
    rows = [((reason,), age_ms / 1000) for reason, age_ms in ages_ms.items()]
    yield gauge("penstock_health_problem_seconds", "Age of the oldest problem or warning", ("reason",), rows)


def limit_metrics(counts: Sequence[Count]) -> Iterator[Metric]:
    """Return the counts that have a limit, and their limits."""
    used = [((count.limit.label,), count.used) for count in counts]
    yield gauge(
        "penstock_limit_used",
        "Present use of a limit. For a limit that applies to many things, it is the highest use",
        ("limit",),
        used,
    )
    limits = [((count.limit.label,), count.most) for count in counts]
    yield gauge("penstock_limit_max", "The value of a limit", ("limit",), limits)


def quota_metrics(usages: Sequence[QuotaUsage]) -> Iterator[Metric]:
    """Return the quotas of prefixes, and their usage as far as it is measured."""
    labels = ("prefix", "key")
    used = [((one.prefix, one.key), one.used) for one in usages if one.used is not None]
    yield gauge("penstock_quota_used", "How much a prefix uses of a quota. Only the controller has it", labels, used)
    limits = [((one.prefix, one.key), one.limit) for one in usages]
    yield gauge("penstock_quota_limit", "The value of a prefix's quota. Only the controller has it", labels, limits)


def left_out_metrics(counts: Mapping[str, int]) -> Iterator[Metric]:
    """Return how many things of each kind have no series."""
    text = "Groups, queues or mirrored topics that have no metrics, because this node has too many"
    yield gauge("penstock_metrics_left_out", text, ("kind",), [((kind,), count) for kind, count in counts.items()])


def certificate_metrics(files: Iterable[CertificateFiles]) -> Iterator[Metric]:
    """Return when the certificates in use expire, and why renewed ones were refused."""
    states = [used.in_use() for used in files]
    refused = {(str(next(iter(state.validities))), state.refusal): 1 for state in states if state.refusal}
    yield gauge(
        "penstock_certificate_refused", "1 while a renewed certificate is refused", ("file", "why"), refused.items()
    )
    ends = {str(path): one.ends.timestamp() for state in states for path, one in state.validities.items()}
    rows = [((path,), end_s) for path, end_s in ends.items()]
    yield gauge("penstock_certificate_end_time_seconds", "When a certificate that is in use expires", ("file",), rows)


def token_metrics(tokens: Iterable[UsedToken]) -> Iterator[Metric]:
    """Return when the tokens in use expire."""
    rows = [((one.user, one.token.token_id), one.token.expires_ms / 1000) for one in tokens]
    yield gauge("penstock_token_end_time_seconds", "When a token that is in use expires", ("user", "token_id"), rows)


# ---- the event loop, the store and connections

LOOK_S = 1.0
"""How often the event loop's lag is measured."""
_STORE_STATES = {
    "ok": common_pb2.STORE_STATE_OK,
    "nearly_full": common_pb2.STORE_STATE_NEARLY_FULL,
    "full": common_pb2.STORE_STATE_FULL,
}


def store_metrics(usage: StoreUsage) -> Iterator[Metric]:
    """Return how full the store is."""
    for name, text, value in (
        (
            "store_used_bytes",
            "Size of the data in the store. Appends are refused when it reaches the capacity",
            usage.used_bytes,
        ),
        ("store_capacity_bytes", "Capacity of the store", usage.capacity_bytes),
        ("store_disk_bytes", "Size of the store's files on disk", usage.disk_bytes),
        ("store_free_bytes", "Free space on the store's file system", usage.free_bytes),
        (
            "retention_paused",
            "1 while nothing is deleted by age or compacted, because the node's clock may be wrong",
            usage.retention_paused,
        ),
    ):
        yield GaugeMetricFamily(f"penstock_{name}", text, value)
    rows = [((name,), usage.state == state) for name, state in _STORE_STATES.items()]
    yield gauge("penstock_store_state", "1 for the store's present state", ("state",), rows)


def damage_metrics(scrubber: Scrubber) -> Iterator[Metric]:
    """Return the damage that checks have found, and what was done about it."""
    counts, text = scrubber.repairer.counts, "When the last whole check of the store ended. 0: none has"
    yield GaugeMetricFamily("penstock_store_checked_time_seconds", text, scrubber.checked_ms / 1000)
    yield CounterMetricFamily("penstock_repairs", "Damaged ranges that were repaired", counts.repaired)
    yield CounterMetricFamily("penstock_repair_bytes", "Bytes that were copied for repairs", counts.copied_bytes)
    yield CounterMetricFamily("penstock_given_up_offsets", "Lost offsets that were given up here", counts.given_up)


class EventLoopLagMonitor:
    """A monitor of how late the event loop runs what is due. Every client is delayed by that much."""

    def __init__(self) -> None:
        self._lateness = DurationHistogram()

    async def run(self) -> None:
        """Measure until cancelled."""
        while True:
            due_s = loop_s() + LOOK_S
            await asyncio.sleep(LOOK_S)
            self._lateness.add(max(0.0, loop_s() - due_s))

    def metrics(self) -> Iterator[Metric]:
        """Return what was measured."""
        text = "How late the node's event loop runs what is due, measured once a second"
        yield histogram("penstock_event_loop_lag_seconds", text, self._lateness)


def connection_metrics(ports: Mapping[str, int]) -> Iterator[Metric]:
    """Return the open connections of each listener. Reads files, so call it in a thread. Only on Linux."""
    by_port = _system.established_by_port()
    rows = [] if by_port is None else [((name,), by_port[port]) for name, port in ports.items()]
    yield gauge("penstock_connections", "Open TCP connections of a listener", ("listener",), rows)


# ---- the process
#
# These metrics have the standard names of Prometheus's client libraries. Only on Linux.
#
# Only the process's own files in /proc are read. A systemd service may see no others, not even /proc/stat, which
# `prometheus_client.ProcessCollector` needs.


def process_metrics() -> Iterator[Metric]:
    """Return processor time, memory and open files. Reads files, so call it in a thread."""
    stats = _system.process_stats()
    if stats is None:
        return
    yield CounterMetricFamily("process_cpu_seconds_total", "Processor time", stats.cpu_s)
    files, most_files = open_files()
    for name, text, value in (
        ("resident_memory_bytes", "Memory in use", stats.resident_bytes),
        ("virtual_memory_bytes", "Address space", stats.virtual_bytes),
        ("start_time_seconds", "Unix time of the start", stats.started_s),
        ("open_fds", "Open files and connections", files),
        ("max_fds", "Limit of open files and connections", most_files),
    ):
        yield GaugeMetricFamily(f"process_{name}", text, value)
