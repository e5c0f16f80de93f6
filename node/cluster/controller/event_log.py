"""Describes what a command has changed in the cluster, for the controller's log: one line for each event. Pure.

Changes of users, ACLs and quotas are in the audit log. Groups, schemas and producer ids change too often to be logged.
"""

from collections.abc import Iterable, Iterator, Sequence
from logging import INFO, WARNING
from typing import NamedTuple, Protocol

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.topics import setting_values
from penstock.node.cluster.controller.upgrade import is_renewal
from penstock.node.cluster.flapping_log import NodeEvent
from penstock.protocol.mirror_setting import MirrorSetting
from penstock.protocol.wording import counted
from penstock.raft.metadata.image import MetadataImage, TopicConfig, TopicInfo
from penstock.raft.metadata.mirrors import describe_source
from penstock.raft.metadata.records import config_of


class EventLogLine(NamedTuple):
    """A line of the log."""

    text: str
    level: int = INFO
    about: tuple[int, NodeEvent] | None = None
    """The node and what happened to it, if the line is one of those that a flapping node repeats."""


class _PartitionReference(Protocol):
    """Any message that names a partition."""

    topic_id: bytes
    partition: int


def event_lines(command: pb.MetadataCommand, result: pb.MetadataResult, before: MetadataImage) -> list[EventLogLine]:
    """Describe what was applied of a command. `before` is the image from which it was planned."""
    if result.refusal or result.repeated_request:
        return []
    if command.HasField("register_node"):
        registration = command.register_node.registration
        return [] if is_renewal(before, registration) else [_of_registration(registration, before)]
    text = _of_nodes(command) or _of_topics(command, before)
    return [EventLogLine(text)] if text else list(_of_partitions(command, result, before))


def _of_registration(node: pb.Registration, before: MetadataImage) -> EventLogLine:
    known = before.nodes.get(node.node_id)
    how = "has joined the cluster" if known is None else "is back"
    event = NodeEvent.RETURNED if known is not None and node.start_ids[-1:] == [known.start_id] else NodeEvent.STARTED
    return EventLogLine(f"node {node.node_id} {how}, with Penstock {node.version}", about=(node.node_id, event))


def _of_nodes(command: pb.MetadataCommand) -> str | None:
    match command.WhichOneof("kind"):
        case "drain_node":
            return f"node {command.drain_node.node_id} is drained: its leaderships move to other nodes"
        case "set_copy_throttle":
            throttle = command.set_copy_throttle
            rate = throttle.bytes_per_second if throttle.HasField("bytes_per_second") else "as each node's file says"
            return f"copy_bytes_per_second is now {rate}"
        case "reserve_restart":
            node_ids = sorted(one.node_id for one in command.reserve_restart.starts)
            by = f" by {holder}" if (holder := command.reserve_restart.holder) else ""
            return f"a restart is reserved for nodes {node_ids}{by}" if node_ids else "no restart is reserved any more"
        case "remove_node":
            return f"node {command.remove_node.node_id} was removed from the cluster"
        case "identify_cluster":
            uuid = command.identify_cluster.cluster_uuid
            return f"the cluster has got the UUID {uuid!r}, which tells it from others of the same name"
        case "raise_feature_level":
            level = command.raise_feature_level.feature_level
            return f"the feature level is now {level}: nodes of versions that do not know it cannot join"
    return None


def _of_topics(command: pb.MetadataCommand, before: MetadataImage) -> str | None:
    match command.WhichOneof("kind"):
        case "create_topic":
            creation = command.create_topic
            source = (
                f", and is being restored from backup {creation.config.restoring!r}"
                if creation.config.restoring
                else ""
            )
            source += f", as a mirror of {describe_source(creation.config.mirror)}" if creation.config.mirror else ""
            partitions = counted(len(creation.partitions), "partition", commas=False)
            return f"topic {creation.name!r} was created with {partitions}{source}"
        case "add_partitions":
            more = command.add_partitions
            total = more.present_partitions + len(more.partitions)
            return f"topic {_name(before, more.topic_id)} has {total} partitions instead of {more.present_partitions}"
        case "alter_topic_config":
            altered = command.alter_topic_config
            if (topic := before.topics.get(altered.topic_id)) is not None:
                return _of_settings(topic, config_of(altered.config))
    return None


def _of_settings(topic: TopicInfo, config: TopicConfig) -> str:
    old, new, lines = setting_values(topic.config), setting_values(config), []
    if topic.config.restoring and not config.restoring:
        lines.append(f"topic {topic.name!r} is no longer being restored from backup {old.pop('restoring')!r}")
    if old.pop("mirror") != config.mirror:
        lines.append(_of_mirror(topic, config.mirror))
    if changes := [f"{name} from {value!r} to {new[name]!r}" for name, value in old.items() if value != new[name]]:
        lines.append(f"the settings of topic {topic.name!r} were changed: {', '.join(changes)}")
    return "; ".join(lines) or f"the settings of topic {topic.name!r} were changed, without effect"


def _of_mirror(topic: TopicInfo, mirror: str) -> str:
    """Describe a change of mirroring. `mirror` is the new setting."""
    if not mirror:
        return f"topic {topic.name!r} was promoted: it is no longer a mirror of {describe_source(topic.config.mirror)}"
    setting = MirrorSetting.parse(mirror)
    if setting.is_closing:
        return f"the promotion of topic {topic.name!r} has begun"
    if setting.token:  # the fencing token of the mirror process that may write
        return f"a mirror has taken topic {topic.name!r}: earlier ones can no longer write to it"
    return f"topic {topic.name!r} is free for a mirror to take"


def _of_partitions(
    command: pb.MetadataCommand, result: pb.MetadataResult, before: MetadataImage
) -> Iterator[EventLogLine]:
    match command.WhichOneof("kind"):
        case "alter_isr":
            yield from _in_sync(_applied(command.alter_isr.changes, result), before)
        case "elect_leaders":
            if unclean := [one for one in _applied(command.elect_leaders.elections, result) if one.unclean]:
                text = f"a replica that was not in sync now leads {_named(unclean, before)}"
                yield EventLogLine(f"{text}: acknowledged records may be lost", WARNING)
        case "reassign_partitions":
            moves = _applied(command.reassign_partitions.reassignments, result)
            if begun := [move for move in moves if move.target]:
                yield EventLogLine(f"moving replicas of {_named(begun, before)}")
            if cancelled := [move for move in moves if not move.target]:
                yield EventLogLine(f"cancelled the move of {_named(cancelled, before)}")
        case "complete_reassignments":
            if done := _applied(command.complete_reassignments.completions, result):
                yield EventLogLine(f"finished the move of {_named(done, before)}")


def _in_sync(changes: Sequence[pb.IsrChange], before: MetadataImage) -> Iterator[EventLogLine]:
    """One line for each node and kind of change. All changes of a command are from one leader."""
    joined: dict[int, list[pb.IsrChange]] = {}
    behind: dict[int, list[pb.IsrChange]] = {}
    lost: dict[int, list[pb.IsrChange]] = {}
    for change in changes:
        for member in change.node_epochs:  # it lists only the added members
            joined.setdefault(member.node_id, []).append(change)
        info = before.partition(change.topic_id, change.partition)
        # The former ISR is known only if `before` has the state that the change was based on. Otherwise, only the
        # members in `lost`, which were removed for having lost records, can be named.
        is_known = info is not None and info.partition_epoch == change.partition_epoch
        for node_id in info.isr if info is not None and is_known else change.lost:
            if node_id not in change.isr:
                (lost if node_id in change.lost else behind).setdefault(node_id, []).append(change)
    for node_id, group in lost.items():
        yield EventLogLine(
            f"node {node_id} lacks records that it had, and copies them again: {_named(group, before)}", WARNING
        )
    for node_id, group in behind.items():
        text = f"node {node_id} is no longer in sync with node {group[0].leader} for {_named(group, before)}"
        yield EventLogLine(text, about=(node_id, NodeEvent.FAILED))
    for node_id, group in joined.items():
        text = f"node {node_id} has caught up with node {group[0].leader}: in sync for {_named(group, before)}"
        yield EventLogLine(text, about=(node_id, NodeEvent.RETURNED))


def _applied[Change: _PartitionReference](changes: Iterable[Change], result: pb.MetadataResult) -> list[Change]:
    return [change for change, answer in zip(changes, result.changes, strict=False) if not answer.refusal]


def _named(changes: Sequence[_PartitionReference], image: MetadataImage) -> str:
    first = f"partition {changes[0].partition} of {_name(image, changes[0].topic_id)}"
    return first if len(changes) == 1 else f"{first} and {len(changes) - 1} more"


def _name(image: MetadataImage, topic_id: bytes) -> str:
    topic = image.topics.get(topic_id)
    return topic_id.hex() if topic is None else repr(topic.name)
