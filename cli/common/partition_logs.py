"""Shows the partition logs on the nodes' disks: for `penstock broker logs`, and the sizes in `penstock topic describe`.

A node that does not answer is shown with dashes, and does not make the command fail.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, Cell, OutputTable, error_document, say, show
from penstock.cli.settings import Settings
from penstock.client import Admin, BrokerLogs, LogDescription, PartitionDescription, PenstockError, TopicDescription

_SHOWN = (
    "node_id",
    "topic",
    "partition",
    "leader",
    "stray",
    "log_start_offset",
    "log_end_offset",
    "high_watermark",
    "size_bytes",
    "record_count",
    "cleaned_offset",
    "dirty_bytes",
    "producer_bytes",
)
REPLICA_COLUMNS = ("topic", "partition", "node", "role", "start", "end", "records", "bytes", "cleaned", "dirty_bytes")


def log_document(log: LogDescription) -> dict[str, Any]:
    """Return a log as a JSON object."""
    return {**{name: getattr(log, name) for name in _SHOWN}, "topic_id": log.topic_id.hex(), **_tier_fields([log])}


def _tier_fields(logs: Sequence[LogDescription]) -> dict[str, int]:
    """Return the JSON fields that only logs with a tier have."""
    tier_bytes = sum(log.tier_bytes for log in logs)
    return {"tier_bytes": tier_bytes, "total_bytes": sum(log.total_bytes for log in logs)} if tier_bytes else {}


@dataclass(frozen=True, slots=True)
class PartitionLogSizes:
    """The logs of topics, by topic id, partition and node."""

    logs: Mapping[tuple[bytes, int, int], LogDescription]

    @classmethod
    async def of(cls, admin: Admin, topics: Sequence[TopicDescription], *, all_replicas: bool) -> PartitionLogSizes:
        """Ask the leaders of the topics' partitions, or all nodes with a replica."""
        nodes = {node for topic in topics for one in topic.partitions for node in _asked(one, all_replicas)}
        try:
            broker_logs = await admin.list_logs(nodes, topics=[topic.name for topic in topics]) if nodes else []
        except PenstockError:  # a topic was deleted or a node has left since the topics were listed
            broker_logs = []
        return cls({(log.topic_id, log.partition, log.node_id): log for one in broker_logs for log in one.logs})

    def of_leader(self, topic: TopicDescription, partition: PartitionDescription) -> LogDescription | None:
        """Return the leader's log; None if the leader did not answer."""
        leader = partition.leader
        return None if leader is None else self.logs.get((topic.topic_id, partition.partition, leader))

    def fields(self, topic: TopicDescription, partition: PartitionDescription, *, replicas: bool) -> dict[str, Any]:
        """Return the sizes of a partition for JSON output; null if the leader did not answer."""
        log = self.of_leader(topic, partition)
        fields: dict[str, Any] = {
            "size_bytes": None if log is None else log.size_bytes,
            "record_count": None if log is None else log.record_count,
            **({"kept_for": log.kept_for} if log and log.kept_for else {}),
            **({} if log is None else _tier_fields([log])),
        }
        if replicas:
            fields["logs"] = [
                None if found is None else log_document(found) for found in self._replicas(topic, partition)
            ]
        return fields

    def totals(self, topic: TopicDescription) -> tuple[int | None, int | None]:
        """Return the number of records and bytes in all partitions; None if a leader did not answer."""
        leader_logs = [self.of_leader(topic, partition) for partition in topic.partitions]
        logs = [log for log in leader_logs if log is not None]
        if len(logs) < len(leader_logs):
            return None, None
        return sum(log.record_count for log in logs), sum(log.size_bytes for log in logs)

    def tier_fields(self, topic: TopicDescription) -> dict[str, int]:
        """Return the topic's sizes with its tier for JSON output, or nothing if it has nothing there."""
        return _tier_fields([log for one in topic.partitions if (log := self.of_leader(topic, one))])

    def tier_lines(self, topic: TopicDescription) -> list[str]:
        """Return a line with the topic's size in tiered storage, or no line if it has nothing there."""
        if not (sizes := self.tier_fields(topic)):
            return []
        text = f"the tier has {sizes['tier_bytes']:,} bytes, and the topic about {sizes['total_bytes']:,} in all"
        return [f"{text}; records and bytes above are those on the disks"]

    def replica_table(self, topic: TopicDescription) -> OutputTable:
        """Return a table with a row for each replica of the topic."""
        rows: list[Sequence[Cell]] = []
        for one in topic.partitions:
            for node, log in zip(one.replicas, self._replicas(topic, one), strict=True):
                role = "leader" if node == one.leader else "in sync" if node in one.isr else "behind"
                compacts = "compact" in topic.config.cleanup_policy
                rows.append((topic.name, one.partition, node, role, *_stats(log, compacts=compacts)))
        return OutputTable(REPLICA_COLUMNS, rows)

    def _replicas(self, topic: TopicDescription, partition: PartitionDescription) -> list[LogDescription | None]:
        return [self.logs.get((topic.topic_id, partition.partition, node)) for node in partition.replicas]


def _asked(partition: PartitionDescription, all_replicas: bool) -> Iterable[int]:
    if all_replicas:
        return partition.replicas
    return () if partition.leader is None else (partition.leader,)


def _stats(log: LogDescription | None, *, compacts: bool) -> tuple[int | None, ...]:
    if log is None:
        return (None,) * 6
    cleaned = (log.cleaned_offset, log.dirty_bytes) if compacts else (None, None)
    return log.log_start_offset, log.log_end_offset, log.record_count, log.size_bytes, *cleaned


def show_logs(settings: Settings, found: Sequence[BrokerLogs], compacted: Mapping[bytes, bool]) -> int:
    """Show the logs of brokers, and return the exit code. `compacted` says by topic id whether a topic is compacted."""
    rows: list[Sequence[Cell]] = []
    for one in found:
        for log in one.logs:
            role = "stray" if log.stray else "leader" if log.leader else "follower"
            stats = _stats(log, compacts=compacted.get(log.topic_id, True))
            rows.append((one.node_id, log.topic or log.topic_id.hex(), log.partition, role, *stats, log.producer_bytes))
    errors = {str(one.node_id): one.error for one in found if one.error is not None}
    document: dict[str, Any] = {"logs": [log_document(log) for one in found for log in one.logs]}
    if errors:
        document["errors"] = {node: error_document(error) for node, error in errors.items()}
    # The first four of REPLICA_COLUMNS are the same, in another order. The rest are the statistics of a log.
    columns = ("node", "topic", "partition", "role", *REPLICA_COLUMNS[4:], "producer_bytes")
    show(settings, document, OutputTable(columns, rows))
    if not settings.is_json:
        if any(log.tier_bytes for one in found for log in one.logs):
            say("these figures are of the disks; `penstock topic describe` also has the size of a topic's tier")
        for node, error in errors.items():
            say(f"penstock: node {node} does not answer: {error}")
    return EXIT_FAILED if errors else EXIT_OK
