"""Refuses new groups that exceed a limit, before they reach the Raft log. Pure.

Refused members ask again for as long as they run. Each of their commands would be written and applied by every node.
The state machine checks the same limits, so this decides nothing else than it would.
"""

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.prefix_quotas import QuotaKey, QuotaUsage, prefix_of
from penstock.raft.metadata.apply_groups import cluster_problem
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.prefix_usage import usage_of


class NewGroupCheck:
    """The check of changes against one image. It counts the groups of a prefix only once."""

    def __init__(self, image: MetadataImage) -> None:
        self.image = image
        self._prefixes = sorted(image.prefix_quotas)
        self._usages: dict[str, QuotaUsage | None] = {}

    def refusal(self, change: pb.GroupChange) -> pb.ChangeResult | None:
        """Return the refusal of a change that would create a group beyond a limit, or None."""
        image, name = self.image, change.group_id
        if change.delete or change.group_epoch or name in image.groups or name in image.queues:
            return None
        if problem := cluster_problem(image):
            return pb.ChangeResult(refusal=pb.REFUSAL_LIMIT, detail=problem)
        if change.is_exempt_from_quota or (prefix := prefix_of(name, self._prefixes)) is None:
            return None
        if prefix not in self._usages:
            self._usages[prefix] = usage_of(image, QuotaKey.GROUPS, name)
        if (usage := self._usages[prefix]) is None or not usage.is_reached:
            return None
        return pb.ChangeResult(refusal=pb.REFUSAL_LIMIT, detail=usage.refusal(), prefix=prefix)
