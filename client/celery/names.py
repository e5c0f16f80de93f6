"""The names of an application's topics and queues. All begin with its prefix, and a dot. Pure.

Invariant: different names of kombu, or different prefixes, give different names here.
"""

import hashlib
import re
from dataclasses import dataclass

PREFIX = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}")
"""A prefix has no dot, so that none is the beginning of another's names."""
MAX_PART = 160
"""The longest name of kombu that is kept as it is. With a prefix and a kind, it fits the 249 characters of a topic."""
DIGEST_CHARACTERS = 12
_WITH_PRIORITY = re.compile(r"[^.]+\.(?:tasks|delayed)-(high|low)(\d+)\.")
_FORBIDDEN = re.compile(r"[^A-Za-z0-9._-]")


@dataclass(frozen=True, slots=True)
class Names:
    """The names under one prefix."""

    prefix: str

    @property
    def bindings(self) -> str:
        """The compacted topic that says which queues exist, and what is routed to them."""
        return f"{self.prefix}.bindings"

    @property
    def revocations(self) -> str:
        """The topic that says which tasks are revoked."""
        return f"{self.prefix}.revocations"

    def queue(self, queue: str) -> str:
        """Return Penstock's queue for one of kombu."""
        return f"{self.prefix}.{_part(queue)}"

    def tasks(self, queue: str, priority: int = 0) -> str:
        """Return the topic of the messages that are due at once."""
        return f"{self.prefix}.tasks{_level(priority)}.{_part(queue)}"

    def delayed(self, queue: str, priority: int = 0) -> str:
        """Return the topic of the tasks with an ETA. A partition cannot fill a queue, so they hold up no others."""
        return f"{self.prefix}.delayed{_level(priority)}.{_part(queue)}"

    def has_priority(self, topic: str, queue: str) -> bool:
        """Return whether a topic is one of this queue's for a priority other than 0."""
        priority = priority_of(topic)
        return priority != 0 and topic in {self.tasks(queue, priority), self.delayed(queue, priority)}

    def dead(self, queue: str) -> str:
        """Return the dead-letter topic."""
        return f"{self.prefix}.dead.{_part(queue)}"

    def broadcast(self, exchange: str) -> str:
        """Return the topic that fills the mailboxes of an exchange. The nameless exchange carries replies."""
        return f"{self.prefix}.broadcast.{_part(exchange)}" if exchange else f"{self.prefix}.replies"


def priority_of(topic: str) -> int:
    """Return the priority that a topic of tasks has in its queue. The higher one goes first."""
    found = _WITH_PRIORITY.match(topic)
    return 0 if found is None else int(found[2]) * (1 if found[1] == "high" else -1)


def _level(priority: int) -> str:
    return f"-{'high' if priority > 0 else 'low'}{abs(priority)}" if priority else ""


def _part(name: str) -> str:
    allowed = _FORBIDDEN.sub("-", name)[:MAX_PART]
    if allowed == name:
        return name
    return f"{allowed}-{hashlib.sha256(name.encode()).hexdigest()[:DIGEST_CHARACTERS]}"
