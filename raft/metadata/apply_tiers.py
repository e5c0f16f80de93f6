"""The part of the metadata state machine that applies committed changes for tiered storage. Pure.

A partition's tier is the part of its log that is kept in remote storage. The metadata has a `TierPointer` for each,
with the tier's offsets and the name of its index. It also has one `TierLocationState`, which names the last catalog.
Topic settings that contradict a tier are refused here too.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from copy import copy

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.command import CommandRefused, stale
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import TopicConfig, TopicInfo
from penstock.v1.backup_service_pb2 import TierPointer, UpdateTierLocationRequest


def set_tiers(draft: MetadataImageBuilder, command: pb.SetTiers, index: int) -> pb.MetadataResult:
    """Replace tier pointers. Each change must name the current leader epoch, settings and pointer (rule 96)."""
    if command.HasField("location"):
        _update_location(draft, command.location)
    result = pb.MetadataResult()
    changed: dict[bytes, dict[int, TierPointer]] = {}
    for change in command.changes:
        tier = copy(change.tier)
        pointers = changed.get(tier.topic_id) or draft.tiers.get(tier.topic_id, {})
        if problem := _stale_part(draft, change, pointers.get(tier.partition)):
            result.changes.add(refusal=pb.REFUSAL_STALE, detail=f"the partition's {problem} changed")
            continue
        if tier.topic_id not in changed:
            changed[tier.topic_id] = dict(pointers)
        tier.version = index
        changed[tier.topic_id][tier.partition] = tier
        result.changes.add()
    if changed:
        draft.tiers = {**draft.tiers, **changed}
    return result


def _update_location(draft: MetadataImageBuilder, update: UpdateTierLocationRequest) -> None:
    """Replace the location's state by compare-and-set on its sequence. A repeated commit changes nothing."""
    current, new, former = draft.tier_location, update.state, update.former_sequence
    is_same_catalog = (new.sequence, new.catalog) == (current.sequence, current.catalog)
    if is_same_catalog and former < current.sequence:
        return
    if former != current.sequence:
        raise stale(f"the last catalog in tier.location has sequence {current.sequence}, not {former}")
    if new.sequence <= former and not (is_same_catalog and new.created_ms == current.created_ms):
        raise stale(f"another catalog in tier.location needs a sequence above {former}, not {new.sequence}")
    draft.tier_location = copy(new)


def _stale_part(draft: MetadataImageBuilder, change: pb.TierChange, current: TierPointer | None) -> str:
    """Return, as words for the refusal, what has changed since `change` was made. Return "" if nothing has."""
    info = draft.partition(change.tier.topic_id, change.tier.partition)
    if info is None or info.leader_epoch != change.leader_epoch:
        return "leader has"
    if draft.topics[change.tier.topic_id].config_epoch != change.config_epoch:
        return "settings have"
    is_attach = change.tier.index != ("" if current is None else current.index)
    is_restore = draft.topics[change.tier.topic_id].config.is_attaching
    if is_attach and not is_restore and draft.tier_location.sequence not in {0, change.tier.sequence}:
        return "catalog has"  # rule 112: a later run may have pruned what this index needs
    return "" if change.tier.version == (0 if current is None else current.version) else "tier has"


def adapt_tiers(draft: MetadataImageBuilder, topic: TopicInfo, config: TopicConfig) -> None:
    """Refuse settings that conflict with a tier that has records. Drop empty tiers if tiering is turned off.

    A mirrored topic loses its empty tiers too, because nodes of 0.18 must get the same result. Until a backup has
    records, the logs have the same starts as the pointers, and the mirror's next request makes the pointers again.
    """
    if not any(tier.sequence for tier in draft.tiers.get(topic.topic_id, {}).values()):
        if config.mirror or not config.is_tiered:
            draft.drop_tiers(topic.topic_id)
    elif excluded := config.against_tier:
        text = f"topic {topic.name!r} has records in a tier, so it cannot have {excluded}: copy it to a new topic"
        raise CommandRefused(pb.REFUSAL_INVALID, text)
