"""When a job that keeps failing holds its key, instead of becoming a dead letter (rule 51). Pure.

A dead letter frees its key, so a retry would run it after newer jobs. An ordered queue accepts that only if somebody
has asked for dead letters, by naming their topic or a number of deliveries.
"""

from typing import Protocol

from penstock.protocol.limits import DEFAULT_MAX_DELIVERIES


class OrderSettings(Protocol):
    """The settings that the rule reads, as the API, the clients and the nodes have them."""

    @property
    def ordered(self) -> bool:
        """Whether the jobs of a key run one after another."""
        ...

    @property
    def dead_letter_topic(self) -> str | None:
        """The topic that was named for dead letters, if any."""
        ...

    @property
    def max_deliveries(self) -> int:
        """After how many deliveries a job is given up."""
        ...

    @property
    def default_deliveries_named(self) -> bool:
        """Whether `max_deliveries` was named although it has its default value."""
        ...


def holds_keys(settings: OrderSettings) -> bool:
    """Return whether no failed attempt gives up a job that has a key."""
    names_deliveries = settings.max_deliveries != DEFAULT_MAX_DELIVERIES or settings.default_deliveries_named
    return settings.ordered and not (settings.dead_letter_topic or names_deliveries)
