"""The operator's defaults for new topics, from the table [topic_defaults]. Pure.

They become settings of a topic when it is created, so a later change of the file deletes no topic's records. A topic
that a restore or a mirror fills gets none: it has the settings of its source, where an absent one means no limit.
A retention is marked as a default, so that it spares jobs and dead letters, and a topic with `key_index` gets none.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from penstock.protocol.default_retention import MARKS
from penstock.protocol.limits import MAX_DURATION_MS, MAX_PARTITIONS_PER_TOPIC
from penstock.protocol.topic_settings import TOPIC_SETTINGS
from penstock.v1 import common_pb2 as common
from penstock.v1 import topic_service_pb2 as pb

DEFAULT_MINIMUM = "min_insync_replicas:default"
"""The entry of a request's `explicit` which says that its caller did not choose that setting. No topic stores it."""
_SETTINGS = {one.name: one for one in TOPIC_SETTINGS}
_RANGES = {
    "partitions": (1, MAX_PARTITIONS_PER_TOPIC),
    "replication_factor": (1, 2**15 - 1),  # Kafka's protocol has 16 bits for it
    "min_insync_replicas": (1, 2**15 - 1),
    "retention_ms": (1, MAX_DURATION_MS),
    "retention_bytes": (1, 2**63 - 1),
    "max_batch_bytes": (_SETTINGS["max_batch_bytes"].least, _SETTINGS["max_batch_bytes"].most),
}
_NOT_DELETING = frozenset({common.CLEANUP_POLICY_COMPACT, common.CLEANUP_POLICY_NONE})


@dataclass(frozen=True, slots=True)
class TopicDefaults:
    """What a new topic gets where its request says nothing. 0 leaves it to Penstock's own default."""

    partitions: int = 0
    replication_factor: int = 0
    min_insync_replicas: int = 0
    retention_ms: int = 0
    retention_bytes: int = 0
    max_batch_bytes: int = 0

    @classmethod
    def of(cls, table: Mapping[str, int], problem: Callable[[str, str], Exception]) -> TopicDefaults:
        """Check the ranges of a table with known keys. `problem` makes the error from a key and a text."""
        for key, value in table.items():
            least, most = _RANGES[key]
            if not least <= value <= most:
                raise problem(f"topic_defaults.{key}", f"must be from {least} to {most}, not {value}, or be left out")
        return cls(**table)

    def settings(self, replication_factor: int) -> dict[str, int]:
        """Return the settings that have a default for a topic with this factor, by the names of TOPIC_SETTINGS."""
        values = {name: getattr(self, name) for name in _RANGES if name in _SETTINGS}
        values["min_insync_replicas"] = min(self.min_insync_replicas, replication_factor)
        return {name: value for name, value in values.items() if value}

    def applied(self, asked: pb.CreateTopicRequest, usual_factor: int) -> pb.CreateTopicRequest:
        """Return a copy of a request with the defaults. `usual_factor` is Penstock's own default for this cluster."""
        request = pb.CreateTopicRequest()
        request.CopyFrom(asked)
        config = request.config
        if config.restoring or config.mirror:
            return request
        if not request.assignments:
            request.partitions = request.partitions or self.partitions
            request.replication_factor = request.replication_factor or self.replication_factor
        factor = len(request.assignments[0].replicas) if request.assignments else request.replication_factor
        named = {*request.unlimited, *config.explicit, *(field.name for field, _ in config.ListFields())}
        if config.cleanup_policy in _NOT_DELETING or config.key_index:
            named |= MARKS.keys()
        for name, value in self.settings(factor or usual_factor).items():
            if (field := _SETTINGS[name].field) == "retention_time" and field not in named:
                config.retention_time.FromMilliseconds(value)
            elif field not in named:
                setattr(config, field, value)
            if field in MARKS and field not in named:
                config.explicit.append(MARKS[field])
        if self.min_insync_replicas and "min_insync_replicas" not in named:
            config.explicit.append(DEFAULT_MINIMUM)
        return request
