"""Which settings keep a topic from taking a queue's dead letters. Nodes enforce it, and restores plan by it. Pure."""

from typing import Protocol


class DeadLetterSettings(Protocol):
    """The settings that the rule reads besides the cleanup policy, whose form differs between node and client."""

    @property
    def key_schema_validation(self) -> bool:
        """Whether keys must have a schema."""
        ...

    @property
    def value_schema_validation(self) -> bool:
        """Whether values must have a schema."""
        ...


def dead_letter_obstacles(config: DeadLetterSettings, *, compacts: bool) -> dict[str, str]:
    """Return the settings with which a topic would lose or refuse dead letters, each with what the topic then does."""
    rules = (
        ("cleanup_policy", compacts, "is compacted"),
        ("key_schema_validation", config.key_schema_validation, "checks schemas"),
        ("value_schema_validation", config.value_schema_validation, "checks schemas"),
    )
    return {name: what for name, applies, what in rules if applies}
