"""The checker's facts about the trims that clients have requested in a chaos run. A trim is Kafka's DeleteRecords."""

from dataclasses import dataclass

from penstock.chaos.checker.writes import NEVER, OPEN


@dataclass(slots=True)
class Trim:
    """A request to delete all records of a partition below `before`. `spot` is its number in `Facts.spots`."""

    spot: int
    op: int
    process: int
    before: int
    invoked: float
    completed: float = NEVER
    outcome: int = OPEN
    log_start: int = 0
    """The acknowledged start of the log."""

    @property
    def highest(self) -> int:
        """The highest log start that it may have caused."""
        return max(self.before, self.log_start)
