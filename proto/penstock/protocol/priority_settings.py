"""Tells the settings of a queue's priorities from its other settings, in a mapping by their names. Pure."""

from collections.abc import Mapping
from typing import Any

PRIORITY_SETTINGS = ("priorities", "lower_priority_percent", "include_priority_topics")
"""The settings of priorities. Their defaults are all false."""


def has_priorities(settings: Mapping[str, Any]) -> bool:
    """Return whether any of PRIORITY_SETTINGS differs from its default."""
    return any(settings.get(name) for name in PRIORITY_SETTINGS)


def without_priorities(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that are not about priorities."""
    return {name: value for name, value in settings.items() if name not in PRIORITY_SETTINGS}
