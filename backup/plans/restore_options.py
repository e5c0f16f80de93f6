"""What an operator asks of a restore, and what the restore reports."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from penstock.backup.formats.backup_format import LostOffsets
from penstock.protocol.printable import shell_word


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """The operator's choices: which topics are restored, under which names and settings, and what may be skipped."""

    topics: Sequence[str] = ()
    """Patterns of the topics to restore. If there are none, all topics are restored."""
    renames: Mapping[str, str] = field(default_factory=dict)
    """New names of topics."""
    config: Mapping[str, str] = field(default_factory=dict)
    """Settings that differ from those in the backup."""
    replication_factor: int | None = None
    with_metadata: bool = True
    """Also restore all schemas, and users, ACLs and limits unless the cluster has had them."""
    skips_existing: bool = False
    skips_damaged: bool = False
    """Restore the rest of a damaged backup."""
    with_queues: bool = True
    skipped_groups: Sequence[str] = ()
    """Patterns of groups whose offsets are not restored."""
    attaches: bool = False
    """The records of tiers stay in the location, and the cluster reads them from there."""
    takes_over: bool = False
    """The location may have the tiers of another cluster, which is gone."""
    forces_access: bool = False
    """With `with_metadata`, a cluster gets users, ACLs and limits even if it has had them."""
    with_needed_schemas: bool = False
    """Without `with_metadata`, restore the subjects of the schemas that the records name."""
    ignores_schema_ids: bool = False
    """Restore records whatever their schema ids mean in the cluster."""
    may_lose_events: bool = False
    """`config` may delete or compact the records of an uncompacted topic with key_index."""

    def words_for(self, topic: str, config: Mapping[str, str]) -> str:
        """Return the command line's options that restore only this topic of the backup, with this `config`."""
        values = [
            ("rename", f"{topic}={self.renames[topic]}") if topic in self.renames else ("topics", topic),
            *(("config", f"{name}={value}") for name, value in config.items()),
            *(("skip-groups", pattern) for pattern in self.skipped_groups),
            *([("replication-factor", str(self.replication_factor))] if self.replication_factor else ()),
        ]
        flags = {
            "--no-queues": True,
            "--no-metadata": not (self.with_metadata or self.with_needed_schemas),
            "--skip-damaged": self.skips_damaged,
            "--ignore-schema-ids": self.ignores_schema_ids,
            "--attach": self.attaches,
            "--take-over": self.takes_over,
        }
        return " ".join([*(f"--{name} {shell_word(value)}" for name, value in values), *filter(flags.get, flags)])


@dataclass(slots=True)
class RestoreProgress:
    """The records, topics, groups and queues restored so far, and the offsets that are lost."""

    records: int = 0
    """The number of offsets that the cluster has so far."""
    total_records: int = 0
    topics: list[str] = field(default_factory=list)
    groups: int = 0
    notes: list[str] = field(default_factory=list)
    lost: Sequence[LostOffsets] = ()
    """Records that the backup has lost."""
    lacks_metadata: bool = False
    """The backup has also lost users, ACLs, limits and schemas."""
    queues: list[str] = field(default_factory=list)
    lost_queues: Sequence[str] = ()
    """Queues of which the backup has only the settings."""
    added: dict[str, list[str]] = field(default_factory=dict)
    """The names of all that the restore adds, by the key of its kind."""
    left_out: dict[str, list[str]] = field(default_factory=dict)
    """The users, ACLs, quotas and schema rules that the cluster does not get, because it may lack them on purpose."""
    lacks_wanted: bool = False
    """Something else that was asked for is not restored: topics of other backups, schemas or quotas. A note says so."""

    @property
    def is_whole(self) -> bool:
        """Whether all that was asked for is restored."""
        return not (self.lost or self.lacks_metadata or self.lost_queues or self.lacks_wanted)
