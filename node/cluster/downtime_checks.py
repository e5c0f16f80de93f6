"""Checks whether a node, or all nodes of a machine, may be taken offline for a while, as in a rolling restart.

An "objection" is a sentence for the operator that says why not. This module does no IO.

The ELR (eligible leader replicas, KIP-966) are replicas outside the ISR that have all committed records. `info.copies`
counts replicas as min_insync_replicas does.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from penstock.node.cluster.links.table import LinkTable
from penstock.raft.metadata.image import MetadataImage, PartitionInfo, TopicInfo

SHOWN = 5
"""Number of partitions that a message names. The rest are counted."""
_NO_SPARE = "no spare replica"
"""Stands for the objection of a partition that is fully in sync, and needs all its replicas. Its topic is named."""


class KnownFaults(NamedTuple):
    """What is wrong with nodes that the metadata shows as serving."""

    links: frozenset[frozenset[int]] = frozenset()
    """Pairs of nodes of which one cannot connect to the other."""
    unfit: frozenset[int] = frozenset()
    """Nodes that report that they cannot work, because their work waits or their metadata lags (rule 117)."""
    damaged: frozenset[tuple[str, str]] = frozenset()  # damaged replicas, as `topic/index` and node id

    @classmethod
    def of(cls, table: LinkTable, now_ms: int) -> KnownFaults:
        """Return the faults that the link table currently shows."""
        # `link[:2]` is the caller and the callee.
        links = frozenset(frozenset(link[:2]) for link in table.broken(now_ms))
        return cls(links, frozenset(node.node_id for node in table.unfit(now_ms)))

    def touch(self, node_ids: Collection[int]) -> bool:
        """Return whether one of these nodes is unfit, or at either end of a broken link."""
        return not self.unfit.union(*self.links).isdisjoint(node_ids)

    def linked(self, node_ids: list[int]) -> list[int]:
        """Return the largest subset of these nodes that one of them can reach, and so could lead."""
        if not self.links:
            return node_ids
        reachable_sets = (
            [other for other in node_ids if frozenset((one, other)) not in self.links] for one in node_ids
        )
        return max(reachable_sets, key=len, default=[])


NO_FAULTS = KnownFaults()


def all_objections(
    image: MetadataImage, node_ids: Collection[int], faults: KnownFaults, *, allow_under_min_isr: bool = False
) -> list[str]:
    """Return `objections`, and the other reasons to wait: a loss of the quorum, and partitions being reassigned."""
    partitions = (info for topic in image.topics.values() for info in topic.partitions)
    moving = sum(bool(info.target) and any(one in node_ids for one in info.replicas) for info in partitions)
    waits = [f"{moving} partitions of {subject_of(node_ids)} are moving, and would wait for it"] if moving else []
    found = objections(image, *node_ids, faults=faults, allow_under_min_isr=allow_under_min_isr)
    return [*found, *loss_of_quorum(image, *node_ids), *waits]


def objections(
    image: MetadataImage, *node_ids: int, faults: KnownFaults = NO_FAULTS, allow_under_min_isr: bool = False
) -> list[str]:
    """Return what would stop working without the nodes, or break a rule. If empty, they may go offline.

    Partitions with a single replica do not count, because their topic was created that way. See
    `single_replica_partitions`. With `allow_under_min_isr`, neither do those that need all their replicas for a write,
    as long as all the others are in sync. See `topics_under_min_isr`.
    """
    gone = {*node_ids, *_absent(image), *faults.unfit}
    # With faults, an ELR member may have to take over from a leader, so its partitions are checked too.
    needed = _in_sync_on(image, node_ids, elr=faults != NO_FAULTS)
    found = [(topic, text) for topic, info in needed if (text := _objection(topic, info, gone, node_ids, faults))]
    reasons = [text for _, text in found if text != _NO_SPARE]
    if len(reasons) > SHOWN:
        reasons = [*reasons[:SHOWN], f"and {len(reasons) - SHOWN} more partitions"]
    lasting = [topic for topic, text in found if text == _NO_SPARE and not allow_under_min_isr]
    return [*reasons, *_lasting_objections(lasting, node_ids), *_quorum_objection(image, node_ids, gone, faults)]


def has_no_spare_replica(topic: TopicInfo, info: PartitionInfo) -> bool:
    """Return whether a partition has several replicas, and needs all of them for a write."""
    return 1 < len(info.settled) <= topic.config.min_insync_replicas


def topics_under_min_isr(image: MetadataImage, *node_ids: int) -> list[str]:
    """Return the topics that need all their replicas, and so refuse some writes while the nodes are offline."""
    names = (topic.name for topic, info in _in_sync_on(image, node_ids) if has_no_spare_replica(topic, info))
    return list(dict.fromkeys(names))


def _lasting_objections(topics: Sequence[TopicInfo], node_ids: Collection[int]) -> list[str]:
    """Return the objections of topics without a spare replica. `topics` has a topic once for each partition.

    The Helm chart's hooks look for the words `but needs N in-sync replicas` and `and N more partitions`.
    """
    shown = dict(list({topic.name: topic for topic in topics}.items())[:SHOWN])
    texts = [_lasting_objection(topic, node_ids) for topic in shown.values()]
    more = sum(topic.name not in shown for topic in topics)
    return [*texts, f"and {more} more partitions of such topics"] if more else texts


def _lasting_objection(topic: TopicInfo, node_ids: Collection[int]) -> str:
    minimum = topic.config.min_insync_replicas
    advice = "give it another replica" if topic.internal else "lower its min_insync_replicas"
    return (
        f"topic {topic.name!r} has only {minimum} replicas, but needs {minimum} in-sync replicas, so it refuses writes "
        f"while {subject_of(node_ids)} is offline; waiting does not help: {advice}, or pass --allow-under-min-isr to "
        "`restart-check`"
    )


def subject_of(node_ids: Collection[int]) -> str:
    """Return the words by which an objection refers to the nodes that go offline."""
    return "this node" if len(node_ids) == 1 else "this machine"


def single_replica_partitions(image: MetadataImage, *node_ids: int) -> list[str]:
    """Return the partitions whose only replica is on one of the nodes. They are unavailable meanwhile."""
    return [_name(topic, info) for topic, info in _in_sync_on(image, node_ids) if len(info.replicas) == 1]


def loss_of_quorum(image: MetadataImage, *node_ids: int) -> list[str]:
    """Return a warning if the nodes are needed for a majority even though all voters are up.

    In that case the metadata cannot change, and soon no node serves any more. `objections` still allows it, because
    otherwise a node of such a cluster could never be maintained.
    """
    voters = sorted(node.node_id for node in image.nodes.values() if node.voter)
    own = [node_id for node_id in voters if node_id in node_ids]
    if not own or 2 * len(own) < len(voters):
        return []
    if len(node_ids) > 1:
        what = f"this machine has {own} of the voters {voters}"
    else:
        what = (
            "this node is the only voter" if len(voters) == 1 else f"there are two voters, {voters}, and each is needed"
        )
    return [f"{what}: the whole cluster stops while it is offline"]


def _in_sync_on(
    image: MetadataImage, node_ids: Collection[int], *, elr: bool = False
) -> Iterator[tuple[TopicInfo, PartitionInfo]]:
    for topic in sorted(image.topics.values(), key=lambda topic: topic.name):
        for info in topic.partitions:
            if any(member in node_ids for member in (info.isr + info.elr if elr else info.isr)):
                yield topic, info


def _name(topic: TopicInfo, info: PartitionInfo) -> str:
    return f"partition {info.partition} of {topic.name!r}"


def _absent(image: MetadataImage) -> set[int]:
    """Return the nodes that are offline or about to stop."""
    return {node.node_id for node in image.nodes.values() if node.fenced or node.draining}


def _objection(
    topic: TopicInfo, info: PartitionInfo, gone: set[int], node_ids: Collection[int], faults: KnownFaults
) -> str | None:
    """Return the objection for one partition, or None. `gone` has the nodes that would be unavailable."""
    if len(info.replicas) == 1:
        return None
    damaged_on = {one for one in info.replicas if (f"{topic.name}/{info.partition}", str(one)) in faults.damaged}
    # No intact in-sync replica would be left, and the nodes that go offline have one.
    if damaged_on and set(info.isr) <= gone | damaged_on and set(info.isr) & set(node_ids) - damaged_on:
        return (
            f"{_name(topic, info)} is damaged on {sorted(damaged_on)}, and needs {subject_of(node_ids)} for the repair"
        )
    # If a faulty leader goes offline, ELR members count too: its fault may be why they are out of sync.
    minimum, is_at_fault = topic.config.min_insync_replicas, info.leader in node_ids and faults.touch([info.leader])
    rest = [member for member in (info.isr + info.elr if is_at_fault else info.isr) if member not in gone]
    if not rest and info.leader not in node_ids and faults.touch(info.isr):
        return f"{_name(topic, info)} may need {subject_of(node_ids)} to take over from its leader"
    if not rest:
        return f"{_name(topic, info)} is in sync only on {subject_of(node_ids)}"
    if is_at_fault and info.copies(info.isr) < minimum:  # the partition refuses writes already
        return None
    linked = faults.linked(rest)
    if info.copies(rest) < minimum and has_no_spare_replica(topic, info):
        if behind := [one for one in info.settled if one not in node_ids and one not in linked]:
            return f"{_name(topic, info)} would be in sync only on {linked}, and waits for {behind}"
        return _NO_SPARE
    if info.copies(rest) < minimum:
        return f"{_name(topic, info)} would be in sync only on {rest}, but needs {minimum} in-sync replicas"
    if info.copies(linked) < minimum:
        return f"{_name(topic, info)} would be left to {rest}, which cannot connect to each other"
    return None


def _quorum_objection(
    image: MetadataImage, node_ids: Collection[int], gone: set[int], faults: KnownFaults
) -> Iterator[str]:
    """Check that the voters keep a majority. With one or two voters there is never one without this node."""
    voters = [node for node in image.nodes.values() if node.voter]
    if not any(node.node_id in node_ids for node in voters):
        return
    others = [node for node in voters if node.node_id not in node_ids]
    absent = sorted(node.node_id for node in others if node.node_id in gone or not node.may_vote)
    rest = sorted(node.node_id for node in others if node.node_id not in absent)
    if absent and len(rest) <= len(voters) // 2:
        yield f"voters {absent} are unavailable, and without {subject_of(node_ids)} there would be no majority"
    elif len(faults.linked(rest)) <= len(voters) // 2 < len(rest):
        yield f"voters {rest} cannot connect to each other, and without {subject_of(node_ids)} have no majority"
