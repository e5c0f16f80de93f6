"""Spares the newest records of Kafka Connect's topic of configurations, as Kafka's newest segment does. Pure.

Connect reads that topic in order, and drops the configurations of tasks whose connector's record comes after them. That
happens when an unchanged connector is written again, and its first record is compacted away (KAFKA-17719).
"""

from collections.abc import Sequence

type Settings = Sequence[tuple[str, str | None]]

_LAG = "min.compaction.lag.ms"
_SEGMENT_MS = 7 * 24 * 3_600_000
"""How long Kafka writes to a small topic's newest segment by default."""


def with_lag_for_connect(settings: Settings, partitions: int, client_id: str) -> Settings:
    """Return the settings with which a client's new topic is created.

    A worker creates its own topics with the client `…shared-admin`. That of configurations has one partition,
    and the other two are treated alike if they are given only one.
    """
    given = dict(settings)
    is_of_connect = client_id.endswith("shared-admin") and partitions == 1 and given.get("cleanup.policy") == "compact"
    if not is_of_connect or given.keys() & {_LAG, "max.compaction.lag.ms"}:
        return settings
    return [*settings, (_LAG, given.get("segment.ms") or str(_SEGMENT_MS))]
