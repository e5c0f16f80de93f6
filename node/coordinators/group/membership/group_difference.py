"""Which groups differ between two images. Pure."""

from collections.abc import Mapping
from typing import NamedTuple

from penstock.raft.metadata.image import GroupInfo

Groups = Mapping[str, GroupInfo]


class GroupDifference(NamedTuple):
    """Ids of groups."""

    changed: tuple[str, ...] = ()
    """Also the new ones."""
    deleted: tuple[str, ...] = ()


class DifferenceCache:
    """The latest difference, shared by all coordinators of a node: it takes a look at every group."""

    def __init__(self) -> None:
        self._old: Groups = {}
        self._new: Groups = {}
        self._difference = GroupDifference()

    def of(self, old: Groups, new: Groups) -> GroupDifference:
        """Return the difference."""
        if new is old:
            return GroupDifference()
        if old is not self._old or new is not self._new:
            changed = tuple(group_id for group_id, group in new.items() if old.get(group_id) is not group)
            deleted = tuple(group_id for group_id in old if group_id not in new)
            self._old, self._new, self._difference = old, new, GroupDifference(changed, deleted)
        return self._difference
