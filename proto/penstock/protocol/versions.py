"""The version that a node registers: `0.4.0+77362ccf` with its commit, else `0.4.0`. Pure.

The commit is part of the version string, so that nodes of every version store it. Comparisons ignore it.
"""

from typing import NamedTuple, Self

OLDEST_VERSION = "0.22"
"""The oldest version whose nodes run beside this one."""
FULL_STOP = "to upgrade, stop all nodes, and then start each with the new version (docs/operations/upgrades.md)"


class NodeVersion(NamedTuple):
    """The version that a node reports, split into its two parts."""

    version: str
    commit: str
    """The commit, or empty if it is not known."""

    @classmethod
    def of(cls, registered: str) -> Self:
        """Divide the text of a registration."""
        version, _, commit = registered.partition("+")
        return cls(version, commit)

    def is_before(self, release: str) -> bool:
        """Return whether this version is older than a release such as "0.22"."""
        return _numbers(self.version) < _numbers(release)

    def registered(self) -> str:
        """Return the text for a registration."""
        return f"{self.version}+{self.commit}" if self.commit else self.version


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split(".")[:2] if part.isdecimal())
