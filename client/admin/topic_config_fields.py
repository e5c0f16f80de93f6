"""Generated from proto/penstock/protocol/topic_settings.py by `make proto`. Do not edit."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class TopicConfig:
    """The settings of a topic, including defaults."""

    min_insync_replicas: int
    """How many replicas must be in sync for an append: 1 to the replication factor."""
    cleanup_policy: str
    """What happens to old records: `delete`, `compact`, `compact,delete` or `none`."""
    retention_ms: int | None
    """Older records may be deleted: 1 ms to 10,000 years. None: they are kept forever."""
    retention_bytes: int
    """A partition's oldest batches are deleted while the committed ones after them hold at least this many bytes. 0:
    unlimited."""
    max_batch_bytes: int
    """Size of the largest batch, as it is sent: 1 KiB to 32 MiB."""
    timestamp_type: str
    """Whose time records have: the producer's (`create`) or the leader's (`append`)."""
    unclean_leader_election: bool
    """Allows a leader that may lack acknowledged records, when no other is left."""
    delete_retention_ms: int
    """How long a compacted topic keeps a tombstone, at least: 0 to 10,000 years. Unless this is set, a tombstone also
    waits for groups and queues, for 30 days at most."""
    min_compaction_lag_ms: int
    """Younger records are not compacted: 0 to 10,000 years."""
    max_compaction_lag_ms: int | None
    """Older records are compacted at any dirty ratio: 1 ms to 10,000 years, and not below `min_compaction_lag_ms`.
    None: no limit."""
    min_dirty_ratio: float
    """A log is compacted when this share of its bytes, from 0 to 1, is not compacted yet."""
    timestamp_before_max_ms: int | None
    """Batches that begin further in the past are refused: 0 to 10,000 years. None: no limit. No effect with `append`
    timestamps."""
    timestamp_after_max_ms: int
    """Batches with a timestamp further in the future are refused: 0 to 10,000 years. No effect with `append`
    timestamps."""
    key_schema_validation: bool = False
    """Keys must be written with a schema of the subject `<topic>-key`."""
    value_schema_validation: bool = False
    """Values must be written with a schema of the subject `<topic>-value`."""
    restoring: str = ""
    """The backup from which `penstock backup restore` is filling the topic: at most 249 characters. Until it is empty
    again, producers cannot write, and nothing is deleted or compacted."""
    mirror: str = ""
    """The topic from which `penstock mirror` copies this one. Until it is promoted, producers cannot write, and its
    logs start where those of the source do. Only the mirror changes this setting."""
    finished_retention_ms: int | None = None
    """Older records are deleted once all queues of the topic have finished them: 0 to 10,000 years, or none."""
    remote_storage: bool = False
    """Backups to the nodes' `tier.location` become a part of the topic, so that old records can leave the disks. Not
    with compaction or `finished_retention_ms`."""
    local_retention_ms: int | None = None
    """With `remote_storage`, older records leave the disks once a backup has them: 1 ms to 10,000 years, or none."""
    local_retention_bytes: int = 0
    """With `remote_storage`, all but this many bytes of a partition leave the disks once a backup has them. 0:
    unlimited."""
    key_index: bool = False
    """Each replica keeps an index of the keys, so that records can be read and appended by key. While it is on, no
    partitions can be added."""
