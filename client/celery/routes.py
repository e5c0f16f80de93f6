"""Bindings of queues to exchanges, and the table that finds the queues for a message. It does no IO."""

import re
import threading
from typing import NamedTuple

from kombu.transport.virtual.exchange import TopicExchange

KINDS = frozenset({"direct", "topic", "fanout"})
"""The types of exchanges."""


class Binding(NamedTuple):
    """A rule that gives a queue the messages of an exchange whose routing keys match."""

    exchange: str
    kind: str
    key: str
    queue: str

    @classmethod
    def by_name(cls, queue: str) -> Binding:
        """Return the binding that every queue has: to the nameless exchange, with its name as the key."""
        return cls("", "direct", queue, queue)


class Routes:
    """A set of bindings. Threads may share it."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._exact: dict[tuple[str, str], set[str]] = {}
        """The queues of direct exchanges, by exchange and key. No set is empty."""
        self._patterns: dict[Binding, re.Pattern[str]] = {}

    def add(self, binding: Binding) -> None:
        """Add a binding, unless it is there."""
        with self._lock:
            if binding.kind == "direct":
                self._exact.setdefault((binding.exchange, binding.key), set()).add(binding.queue)
            else:
                pattern = TopicExchange(None).key_to_pattern(binding.key) if binding.kind == "topic" else ""
                self._patterns[binding] = re.compile(pattern)

    def discard(self, binding: Binding) -> None:
        """Remove a binding, if it is there."""
        with self._lock:
            if binding.kind != "direct":
                self._patterns.pop(binding, None)
            elif (queues := self._exact.get((binding.exchange, binding.key))) is not None:
                queues.discard(binding.queue)
                if not queues:
                    del self._exact[binding.exchange, binding.key]

    def match(self, exchange: str, key: str) -> set[str]:
        """Return the queues that get a message."""
        with self._lock:
            found = {one.queue for one, rule in self._patterns.items() if one.exchange == exchange and rule.match(key)}
            return found.union(self._exact.get((exchange, key), ()))

    def all(self) -> list[Binding]:
        """Return the bindings."""
        with self._lock:
            exact = self._exact.items()
            return [*self._patterns, *(Binding(at[0], "direct", at[1], one) for at, queues in exact for one in queues)]
