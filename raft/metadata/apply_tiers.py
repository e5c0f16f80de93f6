"""Applies changes to the pointers of tiers, and keeps settings from contradicting them. Pure."""

from copy import copy

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.command import CommandRefused
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import TopicConfig, TopicInfo
from penstock.v1.backup_service_pb2 import TierPointer


def set_tiers(draft: MetadataImageBuilder, command: pb.SetTiers, index: int) -> pb.MetadataResult:
    """Apply each change that was decided by the present leader, on the present pointer and settings (rule 96)."""
    result = pb.MetadataResult()
    changed: dict[bytes, dict[int, TierPointer]] = {}
    for change in command.changes:
        tier = copy(change.tier)
        known = changed.get(tier.topic_id) or draft.tiers.get(tier.topic_id, {})
        if problem := _stale_part(draft, change, known.get(tier.partition)):
            result.changes.add(refusal=pb.REFUSAL_STALE, detail=f"the partition's {problem} changed")
            continue
        if tier.topic_id not in changed:
            changed[tier.topic_id] = dict(known)
        tier.version = index
        changed[tier.topic_id][tier.partition] = tier
        result.changes.add()
    draft.tiers = {**draft.tiers, **changed}
    return result


def _stale_part(draft: MetadataImageBuilder, change: pb.TierChange, former: TierPointer | None) -> str:
    """Return what has changed since the decision, or an empty text."""
    info = draft.partition(change.tier.topic_id, change.tier.partition)
    if info is None or info.leader_epoch != change.leader_epoch:
        return "leader has"
    if draft.topics[change.tier.topic_id].config_epoch != change.config_epoch:
        return "settings have"
    return "" if change.tier.version == (0 if former is None else former.version) else "tier has"


def adapt_tiers(draft: MetadataImageBuilder, topic: TopicInfo, config: TopicConfig) -> None:
    """Refuse new settings that a tier with records excludes. Tiers without any end with `remote_storage`."""
    if not any(tier.sequence for tier in draft.tiers.get(topic.topic_id, {}).values()):
        if not config.is_tiered:
            draft.drop_tiers(topic.topic_id)
    elif excluded := config.against_tier:
        text = f"topic {topic.name!r} has records in a tier, so it cannot have {excluded}: copy it to a new topic"
        raise CommandRefused(pb.REFUSAL_INVALID, text)
