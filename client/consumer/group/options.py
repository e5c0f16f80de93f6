"""Settings of a consumer in a group, checked once. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any

from penstock.client.checks import between, invalid, one_of
from penstock.client.consumer.listener import RebalanceListener, check_listener
from penstock.client.errors import InvalidRequestError
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2 as pb

MAX_ID = 249
"""Maximum length of a group id, an instance id and a client id."""
MAX_TOPICS = 1_000
"""How many topics a consumer may name."""
MAX_REBALANCE_TIMEOUT_MS = 1_800_000
MAX_POLL_INTERVAL_MS = 86_400_000

ASSIGNORS = {
    "sticky": pb.ASSIGNOR_STICKY,
    "range": pb.ASSIGNOR_RANGE,
    "roundrobin": pb.ASSIGNOR_ROUND_ROBIN,
}


@dataclass(frozen=True, slots=True)
class TopicSubscription:
    """The topics that a member subscribes to: by name, by a pattern, or both."""

    topics: tuple[str, ...] = ()
    pattern: str = ""

    def __bool__(self) -> bool:
        """Whether the subscription has topics or a pattern."""
        return bool(self.topics or self.pattern)


@dataclass(frozen=True, slots=True)
class GroupConfig:
    """The settings that a group needs, checked. `Consumer` explains them; a test compares the defaults."""

    group: str
    topics: str | Sequence[str] = ()
    pattern: str | None = None
    instance_id: str | None = None
    client_id: str | None = None
    assignor: str | None = None
    session_timeout_ms: int = 10_000
    rebalance_timeout_ms: int = 60_000
    max_poll_interval_ms: int = 300_000
    auto_commit: bool = True
    auto_commit_interval_ms: int = 5_000
    listener: RebalanceListener | None = None

    def __post_init__(self) -> None:
        """Refuse what cannot work."""
        for name in ("group", "instance_id", "client_id"):
            self._check_id(name)
        if self.assignor is not None:
            one_of("assignor", self.assignor, ASSIGNORS)
        between("session_timeout_ms", self.session_timeout_ms, 100, 1 << 31)
        between("rebalance_timeout_ms", self.rebalance_timeout_ms, 100, MAX_REBALANCE_TIMEOUT_MS)
        between("max_poll_interval_ms", self.max_poll_interval_ms, 100, MAX_POLL_INTERVAL_MS)
        between("auto_commit_interval_ms", self.auto_commit_interval_ms, 1, 1 << 31)
        check_listener(self.listener)
        _ = self.subscribed  # validates the subscription

    @property
    def subscribed(self) -> TopicSubscription:
        """The subscription with which the consumer starts."""
        return subscribed(self.topics, self.pattern)

    def _check_id(self, name: str) -> None:
        value = getattr(self, name)
        if value is None:
            return
        if not isinstance(value, str) or not 0 < len(value) <= MAX_ID:
            reason = Reason.INVALID_GROUP_ID if name == "group" else Reason.INVALID_ARGUMENT
            raise InvalidRequestError(reason, f"{name} is {value!r}, not 1 to {MAX_ID} characters")


def subscribed(topics: str | Sequence[str], pattern: str | None) -> TopicSubscription:
    """Make a subscription. `topics` may be one name."""
    names = (topics,) if isinstance(topics, str) else tuple(dict.fromkeys(topics))
    if len(names) > MAX_TOPICS:
        raise invalid(f"{len(names)} topics are named, more than {MAX_TOPICS}: use a pattern")
    for name in names:
        if not name or not isinstance(name, str):
            raise invalid(f"{name!r} is not the name of a topic")
    return TopicSubscription(names, pattern or "")


def split(options: Mapping[str, Any]) -> tuple[dict[str, Any], GroupConfig | None]:
    """Separate the settings that need a group from the others. Without `group` they must have their defaults.

    `topics` can do without a group. It is left out of the result then.
    """
    defaults = {field.name: field.default for field in fields(GroupConfig)}
    other_options = {name: value for name, value in options.items() if name not in defaults}
    group_options = {name: value for name, value in options.items() if name in defaults}
    if group_options.get("group") is not None:
        return other_options, GroupConfig(**group_options)
    if group_options.get("pattern") is not None:
        raise invalid("pattern needs a group: give group=..., or name the topics")
    non_default_names = sorted(
        name for name in group_options.keys() - {"group", "topics"} if group_options[name] != defaults[name]
    )
    if non_default_names:
        raise invalid(f"{', '.join(non_default_names)} can be set in a group only: give group=..., or leave that out")
    return other_options, None
