"""Warns of prefixes that are near or at a quota. Only the controller reports them, so each is counted once."""

from collections.abc import Callable, Sequence

from penstock.node.cluster.vitals.conditions import HealthCondition, condition
from penstock.protocol.count_limits import RELIEF_PERCENT
from penstock.protocol.prefix_quotas import REMEDIES, QuotaUsage
from penstock.raft.metadata.image import EMPTY_IMAGE, MetadataImage
from penstock.raft.metadata.prefix_usage import usages


class QuotaUsageCache:
    """The usage of all quotas. Counting walks all names, so it is repeated only after a table has changed."""

    def __init__(self) -> None:
        self._counted = EMPTY_IMAGE
        self._usages: Sequence[QuotaUsage] = ()

    def of(self, image: MetadataImage) -> Sequence[QuotaUsage]:
        """Return all limits, by prefix and key."""
        if any(old is not new for old, new in zip(_tables(self._counted), _tables(image), strict=True)):
            self._counted, self._usages = image if image.prefix_quotas else EMPTY_IMAGE, usages(image)
        return self._usages


def _tables(image: MetadataImage) -> tuple[object, ...]:
    return image.prefix_quotas, image.topics, image.groups, image.queues, image.schemas


class QuotaHealthMonitor:
    """The monitor of the prefixes' quotas. `is_responsible`: whether this node reports for the whole cluster."""

    def __init__(self, image: Callable[[], MetadataImage], is_responsible: Callable[[], bool]) -> None:
        self._image = image
        self._is_responsible = is_responsible
        self._cache = QuotaUsageCache()
        self._warned: set[tuple[str, str]] = set()
        """The prefixes and keys that had a warning at the last check."""

    def usages(self) -> Sequence[QuotaUsage]:
        """Return all limits with their usage, or none if another node reports them."""
        return self._cache.of(self._image()) if self._is_responsible() else ()

    def conditions(self) -> list[HealthCondition]:
        """Return the warnings."""
        warned = [usage for usage in self.usages() if self._warns(usage)]
        self._warned = {(usage.prefix, usage.key) for usage in warned}
        return [_warning(usage) for usage in warned]

    def _warns(self, usage: QuotaUsage) -> bool:
        """A limit of 0 that nothing uses is a deliberate ban. A warning ends at a lower share than it begins at."""
        if not usage.used:
            return False
        was_warned = (usage.prefix, usage.key) in self._warned
        return usage.is_near or (was_warned and 100 * usage.used >= RELIEF_PERCENT * usage.limit)


def _warning(usage: QuotaUsage) -> HealthCondition:
    prefix, key = repr(usage.prefix), usage.key
    reason = "QUOTA_REACHED" if usage.is_reached else "QUOTA_NEAR"
    warning = condition(reason, named=prefix, key=key, used=usage.used, most=usage.limit, remedy=REMEDIES[key])
    return warning._replace(about=(("quota", f"{key} of {prefix}"), ("prefix", usage.prefix), ("key", key)))
