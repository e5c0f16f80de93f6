"""Finds the problems and warnings that GetHealth reports in the metadata image, and tracks their age. Pure."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence

from penstock.node.cluster.controller.default_replicas import lacks_replicas
from penstock.node.cluster.controller.internal_replicas import with_too_few_replicas
from penstock.node.cluster.downtime_checks import has_no_spare_replica
from penstock.node.services.health import spread
from penstock.node.services.health.wording import cluster_problem, node_problem
from penstock.node.settings.config import listener_key
from penstock.protocol.versions import NodeVersion
from penstock.raft.metadata.image import EMPTY_IMAGE, NO_LEADER, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.isr import is_exhausted, is_full, is_live
from penstock.v1 import cluster_service_pb2 as pb
from penstock.v1 import common_pb2 as common


def problems(image: MetadataImage, controller: int | None) -> list[pb.HealthProblem]:
    """Return all problems. Of those with a partition's leader and ISR, only the most severe one is returned."""
    result = of_cluster(image, controller)
    for topic in sorted(image.topics.values(), key=lambda topic: topic.name):
        for info in topic.partitions:
            result += _partition_problems(image.nodes, topic, info)
    return result + [one.problem() for one in spread.on_shared_machines(image)]


def of_cluster(image: MetadataImage, controller: int | None) -> list[pb.HealthProblem]:
    """Return the problems that are not those of partitions."""
    return [
        *_node_problems(image, controller),
        *_two_voters(image),
        *_kafka_problem(image),
        *spread.voters_on_shared_machines(image),
    ]


def warnings(image: MetadataImage) -> list[pb.HealthProblem]:
    """Return what should be changed, though the cluster is healthy with it."""
    return _cluster_warnings(image) + [one.problem() for one in spread.in_too_few_racks(image)]


def _cluster_warnings(image: MetadataImage) -> list[pb.HealthProblem]:
    of_listeners = [*_open_listeners(image), *_missing_listeners(image)]
    of_voters = [*_even_voters(image), *_too_few_replicas(image)]
    return [*of_voters, *of_listeners, *_versions(image), *spread.unnamed_machines(image), *_no_spare(image)]


def _no_spare(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """Yield a warning if topics need all their replicas, because then `restart-check` never says yes.

    Internal topics have a warning of their own, and nobody can change their settings.
    """
    names = sorted(
        topic.name
        for topic in image.topics.values()
        if not topic.internal
        and topic.config.min_insync_replicas > 1
        and any(has_no_spare_replica(topic, info) for info in topic.partitions)
    )
    if names:
        more = f" and {len(names) - NAMED} more" if len(names) > NAMED else ""
        yield cluster_problem("NO_SPARE_REPLICA", {"first_topic": names[0]}, topics=f"{', '.join(names[:NAMED])}{more}")


def _voters(image: MetadataImage) -> list[int]:
    return [node.node_id for _, node in sorted(image.nodes.items()) if node.voter]


def _two_voters(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """Warn of two voters. One would be better: then only the failure of that one stops the cluster."""
    voters = _voters(image)
    if image.voter_change is None and len(voters) == 2:
        yield cluster_problem("TWO_VOTERS", voters=voters)


def _even_voters(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """Warn of an even number of voters. Four survive one failure, just as three do."""
    voters = _voters(image)
    if image.voter_change is None and len(voters) % 2 == 0 and len(voters) > 2:
        yield cluster_problem("EVEN_VOTERS", voters=voters, count=len(voters), fewer=len(voters) - 1)


def _too_few_replicas(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    for name, count, needed in with_too_few_replicas(image):
        metadata = {"internal_topic": name, "replication_factor": str(needed)}
        yield cluster_problem("TOO_FEW_REPLICAS", metadata, name=name, needed=needed, count=count)


def _open_listeners(image: MetadataImage) -> list[pb.HealthProblem]:
    return [
        node_problem("OPEN_LISTENER", node.node_id, listeners=", ".join(node.open_listeners))
        for _, node in sorted(image.nodes.items())
        if node.open_listeners and not node.fenced
    ]


def _missing_listeners(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """Warn of missing listeners. Only a warning: a rolling restart that adds one waits for health after each node."""
    live = [node for _, node in sorted(image.nodes.items()) if not node.fenced]
    for name in sorted({one.name for node in live for one in node.listeners}):
        for protocol in ("client", "kafka"):
            lacking_nodes = [node.node_id for node in live if getattr(node.listener(name), protocol) is None]
            if 0 < len(lacking_nodes) < len(live):
                key = listener_key(name, protocol)
                yield cluster_problem("LISTENER_MISSING", {"listener": name}, lacking=lacking_nodes, key=key)


def _versions(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """Warn of nodes with older versions. Nodes that are down count too, since new features wait for them."""
    versions: dict[str, list[int]] = {}
    for node_id, node in sorted(image.nodes.items()):
        versions.setdefault(NodeVersion.of(node.version).version or "an unknown one", []).append(node_id)
    if len(versions) > 1:
        yield cluster_problem(
            "MIXED_VERSIONS", versions=", ".join(f"{one} on {nodes}" for one, nodes in versions.items())
        )


def _node_problems(image: MetadataImage, controller: int | None) -> Iterator[pb.HealthProblem]:
    if controller is None:
        yield cluster_problem("NO_CONTROLLER")
    for node_id, node in sorted(image.nodes.items()):
        if node.fenced:
            yield node_problem("BROKER_FENCED", node_id, address=node.client_address)
        elif node.store_state == common.STORE_STATE_FULL:
            yield node_problem("STORE_FULL", node_id)
        elif node.store_state == common.STORE_STATE_NEARLY_FULL:
            yield node_problem("STORE_NEARLY_FULL", node_id)
        if node.voter and not node.may_vote:
            yield node_problem("VOTER_NOT_ADMITTED", node_id)


def _kafka_problem(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    """Report nodes without a Kafka address: Kafka clients cannot use the partitions that they lead."""
    live = [node for _, node in sorted(image.nodes.items()) if not node.fenced]
    lacking_nodes = [node.node_id for node in live if node.kafka_address is None]
    if lacking_nodes and len(lacking_nodes) < len(live):
        yield cluster_problem("NO_KAFKA_LISTENER", lacking=lacking_nodes)


def partition_problem(
    topic: TopicInfo, info: PartitionInfo, nodes: Mapping[int, NodeInfo] = EMPTY_IMAGE.nodes
) -> str | None:
    """Return the reason of the partition's most severe problem, or None. Without `nodes`, all count as having room."""
    if info.leader == NO_LEADER:
        return "OFFLINE_PARTITION"
    if info.copies(info.isr) < topic.config.min_insync_replicas or _without_room(nodes, topic, info):
        return "UNDER_MIN_ISR"
    return "UNDER_REPLICATED" if _missing(info) or lacks_replicas(topic, info, nodes) else None


def _without_room(nodes: Mapping[int, NodeInfo], topic: TopicInfo, info: PartitionInfo) -> list[int]:
    """Return the members of the ISR that take no write of the topic. An internal topic has the reserve (rule 124)."""
    refuses = is_exhausted if topic.internal else is_full
    return [node_id for node_id in info.isr if refuses(nodes, node_id)]


def _missing(info: PartitionInfo) -> list[int]:
    """Return the replicas that should be in sync. Those that are being added do not count yet."""
    return sorted(set(info.original) - set(info.isr))


def _partition_problems(
    nodes: Mapping[int, NodeInfo], topic: TopicInfo, info: PartitionInfo
) -> Iterator[pb.HealthProblem]:
    reason = partition_problem(topic, info, nodes)
    if reason is None:
        return
    if reason == "OFFLINE_PARTITION":
        text = f"has no leader; ISR {list(info.isr)}, ELR {list(info.elr)}"
    elif full := _without_room(nodes, topic, info):
        with_room, minimum = [node_id for node_id in info.isr if node_id not in full], topic.config.min_insync_replicas
        text = f"refuses writes: only brokers {with_room} are in sync and have room, the minimum is {minimum}"
        text += _why(nodes, sorted(full + _missing(info)))
    elif reason == "UNDER_MIN_ISR":
        minimum = topic.config.min_insync_replicas
        text = f"refuses writes: only brokers {list(info.isr)} are in sync, the minimum is {minimum}"
        text += "; those of one machine count once" * (len(info.isr) >= minimum)
        text += _why(nodes, _missing(info))
    elif not _missing(info):
        text = "was created on fewer than three machines, and does not have its third replica yet"
    else:
        text = f"is not in sync on brokers {_missing(info)}{_why(nodes, _missing(info))}"
    yield pb.HealthProblem(
        reason=reason,
        message=f"partition {info.partition} of {topic.name!r} {text}",
        metadata={"topic": topic.name, "partition": str(info.partition)},
    )


def partitions_text(alike: Sequence[tuple[int, str, int]]) -> str:
    """Name the oldest of some partitions, and count the rest. Each is given by an age, its topic and its number."""
    _, name, index = max(alike)
    return f"partition {index} of {name!r}" + f" and {len(alike) - 1} more" * (len(alike) > 1)


def _why(nodes: Mapping[int, NodeInfo], missing: Sequence[int]) -> str:
    down = [node_id for node_id in missing if not is_live(nodes, node_id)]
    full = [node_id for node_id in missing if node_id not in down and is_full(nodes, node_id)]
    causes = {"are fenced and get what they lack when they are back": down, "are full": full}
    return "".join(f"; {node_ids} {cause}" for cause, node_ids in causes.items() if node_ids)


# ---- Unfinished operations: restores, drains, and reassignments or voter changes that wait for a node that is down.

NAMED = 3
"""The maximum number of topics that a message names."""


def unfinished(image: MetadataImage) -> list[pb.HealthProblem]:
    """Return a warning for each backup that is being restored, and for each node that drains or is waited for."""
    return [*_restores(image), *_drains(image), *_moves(image), *_voter_change(image)]


def _restores(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    backups: dict[str, list[str]] = {}
    for topic in sorted(image.topics.values(), key=lambda topic: topic.name):
        if topic.config.restoring:
            backups.setdefault(topic.config.restoring, []).append(topic.name)
    for backup, names in sorted(backups.items()):
        more = f" and {len(names) - NAMED} more" if len(names) > NAMED else ""
        # A restore that skips damage has its option after the backup's name.
        name, skips, _ = backup.partition(" --skip-damaged")
        source = f"{name!r}{skips and f' with{skips}'}"
        message = f"being restored from the backup {source}, and not complete: {', '.join(names[:NAMED])}{more}"
        yield pb.HealthProblem(reason="RESTORE_UNFINISHED", message=message, metadata={"backup": backup})


def _drains(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    for node_id, node in sorted(image.nodes.items()):
        if node.draining and not node.fenced:
            yield node_problem("BROKER_DRAINING", node_id)


def _moves(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    waiting = Counter(
        node_id
        for topic in image.topics.values()
        for info in topic.partitions
        for node_id in info.target
        if not is_live(image.nodes, node_id) and node_id not in info.isr
    )
    for node_id, count in sorted(waiting.items()):
        yield node_problem("MOVES_WAIT", node_id, partitions=f"{count} partition{'s' * (count != 1)}")


def _voter_change(image: MetadataImage) -> Iterator[pb.HealthProblem]:
    change = image.voter_change
    if change is not None and change.voter and not is_live(image.nodes, change.node_id):
        yield node_problem("VOTER_CHANGE_WAITS", change.node_id)


# ---- The age of problems

type Key = tuple[str, str]
"""A problem's reason, and the node, backup or partition that it is about."""


class HealthProblemAgeTracker:
    """The times since which this node has seen each problem that the metadata shows, in monotonic ms.

    The metadata has no times. So a problem that was there when the node began to look may be older than it knows. The
    tracker is shown the metadata about once a second, and before each report.
    """

    def __init__(self) -> None:
        self._began_ms: int | None = None
        self._image = EMPTY_IMAGE
        self._controller: int | None = None
        self._of_cluster: dict[Key, int] = {}
        self._of_topics: dict[str, dict[Key, int]] = {}
        self._of_spread: dict[Key, int] = {}
        """The partitions whose replicas share a machine or a rack."""
        self.summary: list[pb.HealthProblem] = []
        """The problems in the metadata that was observed last. Partitions with the same reason share one entry."""

    def observe(self, image: MetadataImage, controller: int | None, now_ms: int) -> None:
        """Note what has begun, and forget what is over."""
        old_image, is_first = self._image, self._began_ms is None
        is_unchanged = (
            image.nodes is old_image.nodes and image.topics is old_image.topics and controller == self._controller
        )
        if is_unchanged and image.voter_change == old_image.voter_change and not is_first:
            return
        self._began_ms = now_ms if is_first else self._began_ms
        self._image, self._controller = image, controller
        self.summary = of_cluster(image, controller)
        cluster_problems = [*self.summary, *_cluster_warnings(image), *unfinished(image)]
        self._of_cluster = _go_on(self._of_cluster, map(_key, cluster_problems), now_ms)
        badly_spread = [*spread.on_shared_machines(image), *spread.in_too_few_racks(image)]
        keys = ((one.reason, f"{one.topic}/{one.partition}") for one in badly_spread)
        self._of_spread = _go_on(self._of_spread, keys, now_ms)
        self._of_topics = {topic.name: self._of_topic(topic, old_image, now_ms) for topic in image.topics.values()}
        counts = Counter(reason for known in (*self._of_topics.values(), self._of_spread) for reason, _ in known)
        del counts["REPLICAS_SHARE_RACK"]  # a warning
        for reason, count in counts.items():
            text = f"`penstock cluster health` names the partitions, of which there are {count}"
            self.summary.append(pb.HealthProblem(reason=reason, message=text))

    def _of_topic(self, topic: TopicInfo, old_image: MetadataImage, now_ms: int) -> dict[Key, int]:
        old_topic, nodes = old_image.topics.get(topic.topic_id), self._image.nodes
        since_ms = {} if old_topic is None else self._of_topics[old_topic.name]
        if topic is old_topic and nodes is old_image.nodes:
            return since_ms
        reasons = ((partition_problem(topic, info, nodes), info.partition) for info in topic.partitions)
        return _go_on(since_ms, ((reason, str(partition)) for reason, partition in reasons if reason), now_ms)

    def date(self, problems: Iterable[pb.HealthProblem], now_ms: int) -> None:
        """Give an age to the problems of the metadata that was observed last."""
        for problem in problems:
            topic = problem.metadata.get("topic")
            since_ms = (self._of_cluster if topic is None else self._of_topics.get(topic, {})).get(_key(problem))
            if since_ms is None:
                since_ms = self._of_spread.get((problem.reason, f"{topic}/{problem.metadata.get('partition')}"))
            if since_ms is not None:
                # `is_older`: the problem was there at the first look, so it may be older than its age says.
                problem.age_ms, problem.is_older = now_ms - since_ms, since_ms == self._began_ms


def _key(problem: pb.HealthProblem) -> Key:
    names = problem.metadata
    return problem.reason, names.get("partition") or names.get("node_id") or names.get("backup") or ""


def _go_on(since_ms: Mapping[Key, int], present: Iterable[Key], now_ms: int) -> dict[Key, int]:
    """Return when each present problem began: a known one keeps its time, and a new one begins now."""
    return {key: since_ms.get(key, now_ms) for key in present}
