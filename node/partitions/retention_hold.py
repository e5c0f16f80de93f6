"""How far a default retention may delete one log without taking what a queue needs (rule 82). Pure.

The queues are asked only when retention wants to go further than they have allowed. Their answer holds for the rest of
the leadership, because a queue reads a log before it needs earlier records of it, and each read lowers the answer.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from dataclasses import dataclass


@dataclass(slots=True)
class RetentionHold:
    """What the queues have allowed in one leadership of a log, and what retention waits for."""

    leader_epoch: int = -1
    allowed: int = 0
    """No queue needs the records below this offset."""
    wanted: int = 0
    """Retention would delete the records below this offset."""
    asked: int = 0
    """The most that the answers which are under way can allow."""
    cause: str = ""
    """Why no more is allowed."""

    @property
    def is_waiting(self) -> bool:
        """Whether retention would delete more than is allowed."""
        return self.wanted > self.allowed

    def want(self, offset: int) -> int:
        """Note that retention would delete the records below an offset. Return how far it may."""
        self.wanted = max(self.wanted, offset)
        return min(offset, self.allowed)

    def on_read(self, offset: int) -> None:
        """A queue reads from this offset on."""
        self.allowed, self.asked = min(self.allowed, offset), min(self.asked, offset)

    def on_answers(self, needed_from: int, cause: str) -> None:
        """All queues have answered, and need nothing below an offset."""
        self.allowed, self.cause = min(self.asked, needed_from), cause
