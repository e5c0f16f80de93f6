"""The subscriptions of group members: validates them, and finds the topics they select in the catalog of topics. Pure.

A subscription names topics, or has a pattern that must match the whole name, or both. Patterns use RE2, which takes
linear time whatever clients send. Internal topics are never selected.
"""

import math
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, NamedTuple

import re2

from penstock.protocol.dead_letter_rules import origin_topic
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUP_PARTITIONS, MAX_PATTERN, MAX_SUBSCRIBED_TOPICS, topic_name_problem
from penstock.protocol.reasons import Reason
from penstock.protocol.wording import some
from penstock.raft.metadata.image import TopicInfo

PATTERN_BYTES = 128 << 10
"""The memory limit of a compiled pattern. It limits time too: compile time can be quadratic in the size."""
WIDE_PATTERN_BYTES = 512 << 10
MAX_WIDE_COPIES = 10_000
"""A pattern may use WIDE_PATTERN_BYTES if the product of its repetition counts is at most this.

Such a pattern is large because of its Unicode classes, which compile fast. Only many repetitions compile slowly.
"""
STORED_PATTERN_BYTES = 2 << 20
"""The limit for a pattern in the metadata. Earlier versions accepted 1 MiB, and RE2's Unicode tables grow over time."""
MAX_UNICODE_CLASSES = 16
"""The limit on Unicode classes in a pattern. Each takes several KiB, which RE2 ignores if it compiles it away."""
COMPILED_PATTERNS = 256
MATCHED_PATTERNS = 256
"""The number of patterns whose matches a catalog caches."""
_COUNTS = re.compile(r"(\d+),?\}", re.ASCII)
"""Matches the upper bound of each repetition, and anything else that looks like one."""
_LITERALS = re.compile(r"(?:[\w-]|\\[^\w\s])(?![*?{]|(?:\+\??)?(?:\(\?[\w-]*\)|\\Q))|", re.ASCII)
"""Matches a literal character that must occur at least once, or else an empty text. A `*` after flags or an
empty quotation repeats what is before them.
"""


@dataclass(frozen=True, slots=True)
class SubscribableTopics:
    """The topics that groups may read: all except the internal ones."""

    ids: Mapping[str, bytes] = field(default_factory=dict)
    """The topic ids by name."""
    names: Mapping[bytes, str] = field(default_factory=dict)
    counts: Mapping[bytes, int] = field(default_factory=dict)
    """The number of partitions of each topic."""
    _matched: dict[str, frozenset[bytes]] = field(default_factory=dict, init=False, repr=False, compare=False)

    @classmethod
    def of(cls, topics: Iterable[TopicInfo]) -> SubscribableTopics:
        """Return the catalog of these topics."""
        readable = [topic for topic in topics if not topic.internal]
        return cls(
            ids={topic.name: topic.topic_id for topic in readable},
            names={topic.topic_id: topic.name for topic in readable},
            counts={topic.topic_id: len(topic.partitions) for topic in readable},
        )

    def matching(self, pattern: str) -> frozenset[bytes]:
        """Return the ids of the topics that a checked or stored pattern selects. Raises INVALID_SUBSCRIPTION.

        No pattern selects a queue's default dead-letter topic, whose records the group may have had already.
        """
        topic_ids = self._matched.get(pattern)
        if topic_ids is None:
            matches, beginning = _compiled_as_stored(pattern).fullmatch, TopicPatternMatcher(pattern).beginning
            names = (name for name in self.ids if name.startswith(beginning) and not origin_topic(name))
            topic_ids = frozenset(self.ids[name] for name in names if matches(name))
            if len(self._matched) < MATCHED_PATTERNS:
                self._matched[pattern] = topic_ids
        return topic_ids

    def changed_since(self, former: SubscribableTopics) -> frozenset[str]:
        """Return the names of the topics that were created or deleted, or got more partitions."""
        changed = self.counts.items() ^ former.counts.items()
        return frozenset(self.names.get(topic_id) or former.names[topic_id] for topic_id, _ in changed)


class SubscribableTopicsCache:
    """The catalog of the latest topics, shared by all coordinators of a node.

    Topics change with every leader and ISR, but what groups may read rarely changes. The catalog stays the same object
    while its content is the same.
    """

    def __init__(self) -> None:
        self._topics: Mapping[bytes, TopicInfo] = {}
        self._catalog = SubscribableTopics()

    def of(self, topics: Mapping[bytes, TopicInfo]) -> SubscribableTopics:
        """Return the catalog of these topics."""
        if topics is not self._topics:
            self._topics = topics
            new_catalog = SubscribableTopics.of(topics.values())
            self._catalog = self._catalog if new_catalog == self._catalog else new_catalog
        return self._catalog


@dataclass(frozen=True, slots=True)
class MemberSubscription:
    """Topic names, sorted and without duplicates, and a pattern or ""."""

    topics: tuple[str, ...] = ()
    pattern: str = ""

    def selected(self, catalog: SubscribableTopics) -> frozenset[bytes]:
        """Return the ids of the topics that are selected now."""
        ids = frozenset(catalog.ids[name] for name in self.topics if name in catalog.ids)
        return ids | catalog.matching(self.pattern) if self.pattern else ids


class TopicPatternMatcher(NamedTuple):
    """The names that a pattern selects, also those of topics that do not exist yet."""

    pattern: str

    @property
    def beginning(self) -> str:
        """A prefix that all selected names share, though perhaps not the longest."""
        prefix = ""
        if "|" in self.pattern:
            return prefix
        for part in _LITERALS.findall(self.pattern.removeprefix("^")):
            if not part:
                break
            prefix += part[-1]
        return prefix

    def has(self, name: str) -> bool:
        """Return whether the pattern selects this name. Raises INVALID_SUBSCRIPTION."""
        return compiled(self.pattern).fullmatch(name) is not None


def check_subscription(topics: Iterable[str], pattern: str) -> MemberSubscription:
    """Return the subscription. Raises INVALID_SUBSCRIPTION."""
    names = tuple(sorted(set(topics)))
    if not names and not pattern:
        raise _invalid("the subscription is empty: name topics or give a pattern")
    if len(names) > MAX_SUBSCRIBED_TOPICS:
        raise _invalid(
            f"the subscription names {len(names)} topics, the limit is {MAX_SUBSCRIBED_TOPICS}: use a pattern"
        )
    for name in names:
        problem = topic_name_problem(name)
        if problem is not None:
            raise _invalid(problem)
    if pattern:
        compiled(pattern)
    return MemberSubscription(names, pattern)


def too_many_partitions(
    wanted: MemberSubscription, others: Iterable[MemberSubscription], catalog: SubscribableTopics
) -> PenstockError | None:
    """Return INVALID_SUBSCRIPTION if a group with these subscriptions has more partitions than it may.

    The controller would refuse its assignment, and the new member would wait as if the group were full.
    """
    if sum(catalog.counts.values()) <= MAX_GROUP_PARTITIONS:  # avoids matching the patterns
        return None
    topic_ids = wanted.selected(catalog)
    total = sum(catalog.counts[topic_id] for topic_id in topic_ids.union(*(one.selected(catalog) for one in others)))
    if total <= MAX_GROUP_PARTITIONS:
        return None
    count = sum(catalog.counts[topic_id] for topic_id in topic_ids)
    text = f"the subscription selects {len(topic_ids)} topics with {count} partitions, so the group would have {total}"
    return _invalid(f"{text}; the limit is {MAX_GROUP_PARTITIONS}: select fewer topics, or divide them among groups")


def missing_topic(
    wanted: MemberSubscription, known: Collection[str], catalog: SubscribableTopics
) -> PenstockError | None:
    """Return UNKNOWN_TOPIC if a name matches no topic, unless it is in `known`: the names subscribed before."""
    missing = [name for name in wanted.topics if name not in catalog.ids and name not in known]
    if not missing:
        return None
    text = some([*map(repr, missing)])
    return PenstockError(Reason.UNKNOWN_TOPIC, f"no topic has the name {text}", {"topic": missing[0]})


@lru_cache(COMPILED_PATTERNS)
def compiled(pattern: str) -> Any:
    """Compile a client's RE2 pattern, in bounded time and memory. Raises INVALID_SUBSCRIPTION."""
    if len(pattern) > MAX_PATTERN:
        raise _invalid(f"the pattern has {len(pattern)} characters, the limit is {MAX_PATTERN}")
    classes = pattern.lower().count(r"\p")
    if classes > MAX_UNICODE_CLASSES:
        raise _invalid(f"the pattern has {classes} Unicode classes, the limit is {MAX_UNICODE_CLASSES}")
    copies = math.prod(max(1, int(count)) for count in _COUNTS.findall(pattern))
    return _compile(pattern, WIDE_PATTERN_BYTES if classes and copies <= MAX_WIDE_COPIES else PATTERN_BYTES)


def _compiled_as_stored(pattern: str) -> Any:
    try:
        return compiled(pattern)
    except PenstockError:
        return _compile(pattern, STORED_PATTERN_BYTES)


def _compile(pattern: str, max_bytes: int) -> Any:
    options = re2.Options()
    options.log_errors = False
    options.max_mem = max_bytes
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        detail = error.args[0] if error.args else ""
        why = detail.decode(errors="replace") if isinstance(detail, bytes) else str(detail)
        if why.startswith("pattern too large"):
            text = f"the pattern {pattern!r} is too large: the limit for its program is {max_bytes >> 10} KiB"
            raise _invalid(f"{text}. Use + or * in place of counted repetitions") from None
        raise _invalid(f"the pattern {pattern!r} is not a valid RE2 expression: {why}") from None


def _invalid(detail: str) -> PenstockError:
    return PenstockError(Reason.INVALID_SUBSCRIPTION, detail)
