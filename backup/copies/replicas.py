"""The replicas of a topic that a restore, a mirror or `topic copy` makes from another one. Pure.

A copy of a topic that is outside the guarantee only for its few replicas leaves both numbers to the cluster. It then
has the defaults, and gets more replicas by itself if the cluster has too few machines as yet.
"""

from penstock.client.admin.descriptions import TopicDescription
from penstock.protocol.topic_settings import DEFAULT_REPLICATION_FACTOR, default_min_insync


def present_factor(topic: TopicDescription) -> int:
    """Return the factor that a topic's min_insync_replicas is for: replicas that are being added do not count."""
    return min(topic.replication_factor, *(len(one.replicas) - len(one.adding) for one in topic.partitions))


def factor_of_copy(source_factor: int, machines: int) -> int:
    """Return how many replicas a copy begins with: the source's, but at least the default, and as many as fit."""
    return max(1, min(max(source_factor, DEFAULT_REPLICATION_FACTOR), machines))


def factor_to_name(factor: int) -> int | None:
    """Return what a request says for a result of `factor_of_copy`. A factor that it names would stay for good."""
    return factor if factor >= DEFAULT_REPLICATION_FACTOR else None


def min_insync_of_copy(value: int, source_factor: int, factor: int) -> int | None:
    """Return min_insync_replicas for a copy with `factor` replicas. None is the default, which follows the factor."""
    is_chosen = value < default_min_insync(source_factor)
    return min(value, factor) if is_chosen or min(value, factor) > 1 else None
