"""The part of the metadata state machine that creates, changes or deletes a queue (Kafka's share group). Pure."""

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.count_limits import CountLimit
from penstock.protocol.limits import MAX_QUEUES
from penstock.raft.metadata.command import CommandRefused, malformed, over_limit, stale
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.prefix_usage import queue_growth_problem
from penstock.raft.metadata.queues import QueueInfo, name_of_group, name_problem, settings_of, settings_problem
from penstock.raft.metadata.topic_rules import RULES_LEVEL, dead_letter_topic_problem


def alter_queue(draft: MetadataImageBuilder, command: pb.AlterQueue, index: int) -> pb.MetadataResult:
    """Apply the change if it names the current queue_epoch (compare-and-set). So a repetition is refused as STALE."""
    name, settings = command.name, settings_of(command.settings)
    if problem := name_problem(name) or (None if command.delete else settings_problem(settings)):
        raise malformed(problem)
    existing = draft.queues.get(name)
    queue_epoch = 0 if existing is None else existing.queue_epoch
    if command.queue_epoch != queue_epoch:
        raise stale(f"queue {name!r} has queue_epoch {queue_epoch}, not {command.queue_epoch}")
    if command.delete:
        draft.queues = {other: queue for other, queue in draft.queues.items() if other != name}
        return pb.MetadataResult()
    if existing is None:
        _check_new(draft, name)
    elif settings.ordered != existing.settings.ordered and not command.changes_order:
        raise CommandRefused(pb.REFUSAL_INVALID, f"whether queue {name!r} is ordered cannot be changed")
    if existing is None or settings.dead_letter_topic != existing.settings.dead_letter_topic:
        _check_dead_letter_topic(draft, settings.dead_letter_topic)
    if not command.is_exempt_from_quota and (problem := queue_growth_problem(draft, name, settings.max_open)):
        raise CommandRefused(pb.REFUSAL_LIMIT, problem)
    queue_id = index if existing is None else existing.queue_id
    draft.queues = {**draft.queues, name: QueueInfo(name, queue_id, index, settings)}
    return pb.MetadataResult()


def _check_dead_letter_topic(draft: MetadataImageBuilder, name: str) -> None:
    topic = draft.topics.get(draft.topic_ids.get(name, b""))
    if draft.feature_level >= RULES_LEVEL and topic is not None and (problem := dead_letter_topic_problem(topic)):
        raise CommandRefused(pb.REFUSAL_INVALID, problem)


def _check_new(draft: MetadataImageBuilder, name: str) -> None:
    if name in draft.groups:
        raise CommandRefused(pb.REFUSAL_NAME_TAKEN, name_of_group(name))
    if len(draft.queues) >= MAX_QUEUES:
        raise over_limit(CountLimit.QUEUES, f"there are already {MAX_QUEUES} queues")
