"""What a topic's settings let it keep, and whether other settings keep less. Pure.

`penstock topic alter` and the console ask before such a change. For an event store, so do restores, mirrors and copies.
"""

from collections.abc import Mapping
from math import inf
from typing import Any, NamedTuple, Self


class RetentionLimits(NamedTuple):
    """The limits that have an effect. `inf` stands for none."""

    age_ms: float
    size: float
    finished_ms: float
    compacts: bool
    spared_ms: tuple[int, int]
    """For how long compaction spares records, and tombstones."""

    @classmethod
    def of(cls, settings: Mapping[str, Any]) -> Self:
        """Return the limits of a topic's settings, which have the names and values that users write."""
        policy = "" if settings["restoring"] else settings["cleanup_policy"]
        compaction = "compact" in policy, (settings["min_compaction_lag_ms"], settings["delete_retention_ms"])
        if "delete" not in policy or settings["mirror"]:
            return cls(inf, inf, inf, *compaction)
        finished_ms = inf if settings["finished_retention_ms"] is None else settings["finished_retention_ms"]
        return cls(settings["retention_ms"] or inf, settings["retention_bytes"] or inf, finished_ms, *compaction)

    @property
    def keeps_all(self) -> bool:
        """Whether no record is ever deleted."""
        return min(self.age_ms, self.size, self.finished_ms) == inf and not self.compacts

    def shortened_lag_ms(self, present: Self) -> float:
        """Return the least of the times for which compaction spares something, of those below the present ones."""
        pairs = zip(self.spared_ms, present.spared_ms, strict=True)
        return min((new for new, old in pairs if self.compacts and new < old), default=inf)

    def keeps_less_than(self, present: Self) -> bool:
        """Return whether records may go that the present limits keep."""
        is_lower = self.age_ms < present.age_ms or self.size < present.size or self.finished_ms < present.finished_ms
        return is_lower or (self.compacts and not present.compacts) or self.shortened_lag_ms(present) < inf


WRONG_STATES = "programs that replay a key's records may get a wrong state"
"""Why the records of an event store are needed, whoever has read them."""


def is_event_store(settings: Mapping[str, Any]) -> bool:
    """Return whether a topic has key_index and no compaction, so that a key's state may be made of all its records."""
    return bool(settings["key_index"]) and "compact" not in settings["cleanup_policy"]


def loses_events(present: Mapping[str, Any], planned: Mapping[str, Any]) -> bool:
    """Return whether records of an event store may go under other settings, also after a promotion or a restore."""
    new, old = (RetentionLimits.of({**settings, "mirror": "", "restoring": ""}) for settings in (planned, present))
    return is_event_store(present) and new.keeps_less_than(old)
