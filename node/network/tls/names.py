"""Which names a peer's certificate may have, where its CA signs the certificates of others too."""

from collections.abc import Iterable

WILDCARD = "*."


def is_named(names: Iterable[str], patterns: Iterable[str]) -> bool:
    """Whether one of the names is allowed. `*.nodes.example` stands for one label before the rest, as in RFC 6125."""
    allowed = {pattern.lower() for pattern in patterns}
    return any(name in allowed or WILDCARD + name.partition(".")[2] in allowed for name in map(str.lower, names))
