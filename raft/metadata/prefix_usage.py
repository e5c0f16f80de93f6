"""How much of its quota a prefix uses, and whether it may grow (ADR 109). Pure.

Counts are not stored. They are taken when a limited prefix gains something, which copies the same table anyway.
"""

from collections import Counter
from collections.abc import Iterator

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.prefix_quotas import KEYS, MEASURED_KEYS, QuotaKey, QuotaUsage, prefix_of
from penstock.raft.metadata.command import CommandRefused
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import MetadataImage

Metadata = MetadataImage | MetadataImageBuilder


def _amounts(metadata: Metadata, key: str) -> Iterator[tuple[str, int]]:
    """Yield each name that counts for a key, and how much."""
    match key:
        case QuotaKey.PARTITIONS:
            return ((topic.name, len(topic.partitions)) for topic in metadata.topics.values() if not topic.internal)
        case QuotaKey.GROUPS:
            return ((name, 1) for name in metadata.groups)
        case QuotaKey.QUEUES:
            return ((name, 1) for name in metadata.queues)
        case QuotaKey.OPEN_JOBS:
            return ((name, queue.settings.max_open) for name, queue in metadata.queues.items())
        case QuotaKey.SCHEMA_VERSIONS:
            return ((name, len(subject.versions)) for name, subject in metadata.schemas.subjects.items())
    raise ValueError(f"{key} is not counted in the metadata")


def usage_of(metadata: Metadata, key: str, name: str) -> QuotaUsage | None:
    """Return the limit that applies to a topic, group, queue, subject or transactional id, or None."""
    quotas = metadata.prefix_quotas
    prefix = prefix_of(name, sorted(quotas)) if quotas else None
    if prefix is None or (limit := quotas[prefix].limits.get(key)) is None:
        return None
    if key in MEASURED_KEYS:
        return QuotaUsage(prefix, str(key), limit, quotas[prefix].noted.get(key))
    used = sum(amount for other, amount in _amounts(metadata, key) if other.startswith(prefix))
    return QuotaUsage(prefix, str(key), limit, used)


def usages(image: MetadataImage) -> list[QuotaUsage]:
    """Return all limits, by prefix and in the order of KEYS."""
    quotas, prefixes = image.prefix_quotas, sorted(image.prefix_quotas)
    counted = Counter[tuple[str | None, str]]()
    for key in {key for quota in quotas.values() for key in quota.limits} - MEASURED_KEYS:
        for name, amount in _amounts(image, key):
            counted[prefix_of(name, prefixes), key] += amount
    return [
        QuotaUsage(prefix, key, limit, quotas[prefix].noted.get(key) if key in MEASURED_KEYS else counted[prefix, key])
        for prefix in prefixes
        for key in KEYS
        if (limit := quotas[prefix].limits.get(key)) is not None
    ]


def measured_usages(image: MetadataImage) -> list[QuotaUsage]:
    """Return those of `usages` that the nodes measure. Nothing has to be counted for them."""
    return [
        QuotaUsage(prefix, key, quota.limits[key], quota.noted.get(key))
        for prefix, quota in sorted(image.prefix_quotas.items())
        for key in sorted(quota.limits.keys() & MEASURED_KEYS)
    ]


def limited_prefixes(image: MetadataImage, key: str) -> list[str]:
    """Return the prefixes that have a limit for this key, sorted."""
    return sorted(prefix for prefix, quota in image.prefix_quotas.items() if key in quota.limits)


def growth_problem(metadata: Metadata, key: str, name: str, more: int = 1) -> str | None:
    """Return why the usage of a name's prefix may not grow by `more`. What shrinks or stays has no problem."""
    usage = usage_of(metadata, key, name) if more > 0 else None
    return usage.refusal(more) if usage is not None and (usage.used or 0) + more > usage.limit else None


def queue_growth_problem(metadata: Metadata, name: str, max_open: int) -> str | None:
    """Return why a queue may not be created with this `max_open`, or be given it."""
    if (existing := metadata.queues.get(name)) is not None:
        return growth_problem(metadata, QuotaKey.OPEN_JOBS, name, max_open - existing.settings.max_open)
    return growth_problem(metadata, QuotaKey.QUEUES, name) or growth_problem(
        metadata, QuotaKey.OPEN_JOBS, name, max_open
    )


def check_growth(draft: MetadataImageBuilder, key: str, name: str, more: int = 1) -> None:
    """Refuse a command that would take a prefix beyond its quota."""
    if problem := growth_problem(draft, key, name, more):
        raise CommandRefused(pb.REFUSAL_LIMIT, problem)
