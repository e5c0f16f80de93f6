"""Restores the queues of the topics that a restore brings back.

A queue hands out the records of its topics to workers as jobs, and its state says which jobs are done. A queue that
exists in the cluster keeps its settings, and its state in all other topics. If its dead-letter topic is restored, so is
the offset up to which dead letters were retried. If a queue's state cannot be restored, the restore fails, if possible
before any change: the workers would otherwise do all jobs of the topics again. A queue that was paused
is paused again, and none is resumed.

In this file, `saved` is a queue as the backup has it, `found` are the topics being restored, and `present` the topics
that the cluster had before. Of a topic being restored, `target.topic.name` is the old name and `target.name` the new.
"""

import contextlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import Any, NamedTuple

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import BackupManifest, QueueBackup
from penstock.backup.plans.letter_topics import is_letters_of
from penstock.backup.plans.queue_plan import (
    pages_of,
    renamed_priorities,
    restored_partitions,
    restored_retries,
)
from penstock.backup.plans.restore_options import RestoreOptions
from penstock.backup.plans.restore_plan import TopicToRestore
from penstock.client.admin.descriptions import TopicDescription
from penstock.client.admin.queues import QueueSummary, settings_fields
from penstock.client.admin.topic_config import config_message, config_of, reset_names
from penstock.client.errors import QueueExistsError, TopicExistsError, UnknownQueueError
from penstock.protocol.dead_letter_rules import dead_letter_obstacles, dead_letter_topic_of, origin_topic
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_QUEUES
from penstock.protocol.prefix_quotas import QUOTA
from penstock.protocol.printable import command_line, shell_word
from penstock.protocol.reasons import Reason
from penstock.v1.queue_service_pb2 import QueueOffset, QueueStatePage

_EMPTY = " (empty)"
"""Follows the backup's name in the mark of a dead-letter topic that the backup lacks."""


class _QueueToRestore(NamedTuple):
    """A queue to restore, with the topics in which its state is restored."""

    saved: QueueBackup
    topics: Sequence[TopicToRestore]
    settings: Mapping[str, Any] | None
    """None if the queue exists already."""
    has_other_topics: bool
    """Whether the queue also reads topics that are not restored. Then its own record of retried dead letters is more
    reliable than the backup's."""


@contextlib.contextmanager
def _restoring(queue: str) -> Iterator[None]:
    try:
        yield
    except PenstockError as error:
        raise _refusal(queue, error.message) from error


def _refusal(queue: str, why: str) -> BackupError:
    return BackupError(f"queue {queue!r} cannot be restored: {why}. Run this again afterwards, or use --no-queues")


def _check_count(added: Sequence[str], existing: int) -> None:
    if (count := existing + len(added)) > MAX_QUEUES:
        raise _refusal(added[-1], f"the cluster would have {count} queues, the limit is {MAX_QUEUES}: delete some")


def _permitting(setting: str, cleanup_policy: str) -> str:
    """Return the value with which a setting lets a topic take dead letters, and delete no more than before."""
    if setting != "cleanup_policy":
        return "false"
    return "delete" if "delete" in cleanup_policy else "none"


def _letter_topics(queue: str, named: str | None, topics: Iterable[str]) -> set[str]:
    """Return the topics that take a queue's dead letters from these topics. `named` is its setting."""
    return {named} if named else {dead_letter_topic_of(queue, None, topic) for topic in topics}


def _saved_letter_topics(saved: QueueBackup) -> set[str]:
    return _letter_topics(saved.name, saved.settings["dead_letter_topic"], saved.topics)


def surviving_letter_topics(selected: Sequence[TopicToRestore], present: Mapping[str, TopicDescription]) -> set[str]:
    """Return the default dead-letter topics that are chosen with their origins, and that the cluster has not lost."""
    return {
        name
        for topic, name in selected
        if name in present and present[name].topic_id.hex() == topic.topic_id and origin_topic(name)
        if any(is_letters_of(name, origin.name) for origin in selected)
    }


async def queue_names(cluster: BackupAdmin) -> set[str]:
    """Return the names of a cluster's queues."""
    return {queue.name for queue in await cluster.list_queues()}


class QueueRestore:
    """The part of a restore that is about queues. Its methods raise BackupError and PenstockError."""

    def __init__(
        self,
        cluster: BackupAdmin,
        read: Callable[[QueueBackup], Awaitable[QueueStatePage]],
        notes: list[str],
        options: RestoreOptions | None = None,
        location: str = "",
    ) -> None:
        """`read` loads a queue's saved state from `location`. Messages for the operator are appended to `notes`."""
        self._options = options or RestoreOptions()
        self._changes = config_message(self._options.config)  # an invalid one is not the fault of any queue
        self._location = location
        self._cluster = cluster
        self._read = read
        self._notes = notes
        self._planned: list[_QueueToRestore] = []
        self._backup = ""
        self._found: Sequence[TopicToRestore] = ()
        self._present: Mapping[str, TopicDescription] = {}
        self.missing_topics: dict[str, None] = {}
        """Dead-letter topics that neither the backup nor the cluster has."""

    async def plan(
        self,
        manifest: BackupManifest,
        found: Sequence[TopicToRestore],
        present: Mapping[str, TopicDescription],
        *,
        every: bool,
    ) -> list[str]:
        """Validate without changing anything, and return the queues' names. `every` includes queues without topics."""
        self._backup, self._found, self._present = manifest.name, found, present
        names = {target.topic.name for target in found}
        wanted = [one for one in manifest.queues if not names.isdisjoint(one.topics) or (every and not one.topics)]
        only_dead_letters_restored = [
            one for one in manifest.queues if not names.isdisjoint(_saved_letter_topics(one)) and one not in wanted
        ]
        existing = await queue_names(self._cluster) if wanted or only_dead_letters_restored else set()
        for saved in [*wanted, *(one for one in only_dead_letters_restored if one.name in existing)]:
            with _restoring(saved.name):
                if saved.name in existing:
                    self._plan_existing(saved, (await self._cluster.describe_queue(saved.name)).summary)
                else:
                    await self._plan_new(saved, manifest)
        if added := [one.saved.name for one in self._planned if one.settings is not None]:
            _check_count(added, len(existing))
        for planned in self._planned:
            await self._read(planned.saved)  # this finds damage before any change
            if planned.saved.is_paused:
                await self._plan_pause(planned.saved.name)
        return [planned.saved.name for planned in self._planned]

    async def _plan_pause(self, name: str) -> None:
        with _restoring(name), contextlib.suppress(UnknownQueueError):  # a lack of rights shows before any change
            await self._cluster.pause_queue(name, validate_only=True)
        resume = command_line("penstock queue resume", name)
        self._notes.append(f"queue {name!r} is paused, as it was in the backup: it gives no jobs until `{resume}`")

    def _topics_of(self, saved: QueueBackup) -> list[TopicToRestore]:
        return [target for target in self._found if target.topic.name in saved.topics]

    def _settings_of(self, saved: QueueBackup) -> dict[str, Any]:
        """Return the settings, with the new names of the dead-letter topic (`dlq`) and the topics with priorities."""
        dlq, renames = saved.settings["dead_letter_topic"], self._options.renames
        # An earlier run may have restored it under its new name, and this one skips it.
        new_names = {old: new for old, new in renames.items() if new in self._present}
        new_names |= {target.topic.name: target.name for target in self._found}
        settings = {**saved.settings, "dead_letter_topic": new_names.get(dlq, dlq)}
        if "priorities" in settings:
            settings["priorities"] = renamed_priorities(settings["priorities"], new_names)
        return settings

    def _without_live_topics(self, queue: str, settings: dict[str, Any]) -> dict[str, Any]:
        """Return settings that include no topic which is here and not restored: its records would be worked off."""
        if not settings.get("include_priority_topics"):
            return settings
        live = (settings["priorities"].keys() & self._present.keys()) - {target.name for target in self._found}
        if live:
            text = f"queue {queue!r} gives no priority to {', '.join(sorted(live))}"
            self._notes.append(f"{text}: its workers would get the jobs of a topic here that is not restored")
        return settings | {
            "priorities": {name: one for name, one in settings["priorities"].items() if name not in live}
        }

    def _plan_existing(self, saved: QueueBackup, queue: QueueSummary) -> None:
        """Plan for an existing queue.

        If a topic is restored under a new name while the queue still reads the original, the queue does not get the
        copy: its dead letters could not distinguish the two.
        """
        other_topics = set(queue.topics) - {target.name for target in self._found}
        topics = [target for target in self._topics_of(saved) if target.topic.name not in other_topics]
        for topic, name in self._topics_of(saved):
            if topic.name in other_topics:
                self._notes.append(f"queue {saved.name!r} goes on with topic {topic.name}, and does not get {name}")
        letters_then = _saved_letter_topics(saved)
        letters_now = _letter_topics(saved.name, queue.settings.dead_letter_topic, queue.topics)
        # The queue is changed if one of its topics is restored, or its dead-letter topic is.
        gets_state = bool(topics) or any(
            target.topic.name in letters_then and target.name in letters_now for target in self._found
        )
        if gets_state and (queue.workers or (queue.counts and queue.counts.leased)):
            raise _refusal(saved.name, "it has workers: stop them, and wait until their leases have ended")
        if gets_state:
            self._planned.append(_QueueToRestore(saved, topics, None, bool(other_topics)))
        if (topics or not saved.topics) and settings_fields(queue.settings) != self._settings_of(saved):
            self._notes.append(f"queue {saved.name!r} exists, and keeps its settings, which differ from the backup's")

    async def _plan_new(self, saved: QueueBackup, manifest: BackupManifest) -> None:
        settings, topics = self._without_live_topics(saved.name, self._settings_of(saved)), self._topics_of(saved)
        dlq = settings["dead_letter_topic"]
        restored = next((target for target in self._found if target.name == dlq), None)
        # A node can validate only a dead-letter topic that exists, and has its final settings.
        is_final = dlq in self._present and restored is None and not self._is_begun(dlq)
        settings_to_check = settings if is_final else settings | {"dead_letter_topic": None}
        await self._cluster.create_queue_copy(saved.name, validate_only=True, **settings_to_check)
        if restored is not None:
            self._check_dead_letter_topic(saved.name, restored, manifest.name)
        elif dlq is not None and not is_final:
            if any(topic.name == dlq for topic in manifest.topics):
                advice = f"add `--topics {shell_word(dlq)}`, or run `{command_line('penstock topic create', dlq)}`"
                raise _refusal(saved.name, f"its dead-letter topic is not among the restored ones: {advice}")
            await self._create_missing(dlq, validate_only=True)
            self.missing_topics[dlq] = None
            self._notes.append(f"the backup lacks {dlq}, the dead-letter topic of {saved.name!r}: it begins empty")
        if omitted_topics := sorted({*saved.topics, *saved.other_topics} - {target.topic.name for target in topics}):
            text = f"queue {saved.name!r} comes back without {', '.join(omitted_topics)}"
            when = "if a worker names such a topic"
            if settings.get("include_priority_topics") and settings["priorities"].keys() & omitted_topics:
                when += ", or one with a priority is created"
            self._notes.append(f"{text}: {when}, it begins there as its setting `start` says")
        self._planned.append(_QueueToRestore(saved, topics, settings, has_other_topics=False))

    def _is_begun(self, name: str) -> bool:
        """Return whether `_create_missing` of an interrupted run has left this topic with its mark."""
        return self._present[name].config.restoring == self._backup + _EMPTY

    async def _create_missing(self, name: str, *, validate_only: bool) -> None:
        """Create an empty topic. Beyond a quota it is marked as being restored for a moment, so it is not refused."""
        if name not in self._present:
            try:
                await self._cluster.create_topic(name, 1, validate_only=validate_only)
            except PenstockError as error:
                if error.reason is not Reason.INVALID_ARGUMENT or QUOTA not in error.metadata:
                    raise
            else:
                return
            await self._cluster.create_topic(
                name, 1, config={"restoring": self._backup + _EMPTY}, validate_only=validate_only
            )
        if not validate_only:
            await self._cluster.alter_topic(name, reset=["restoring"])

    def _check_dead_letter_topic(self, queue: str, target: TopicToRestore, backup: str) -> None:
        """Raise BackupError if the settings that a restored topic will have do not let it take dead letters."""
        begun, changes = self._present.get(target.name), self._options.config
        stored = target.topic.config if begun is None else asdict(begun.config)
        message = config_message({name: value for name, value in stored.items() if value is not None})
        message.MergeFrom(self._changes)
        config = config_of(message)
        obstacles = dead_letter_obstacles(config, compacts="compact" in config.cleanup_policy)
        if not obstacles:
            return
        kept = {name: value for name, value in changes.items() if reset_names(name)[0] not in reset_names(obstacles)}
        mended = kept | {name: _permitting(name, config.cleanup_policy) for name in obstacles}
        words = f"--backup {shell_word(backup)} {self._options.words_for(target.topic.name, mended)}"
        raise BackupError(
            f"queue {queue!r} cannot be restored: topic {target.name!r} {next(iter(obstacles.values()))}, so it cannot "
            "take dead letters. Nothing was changed. First restore that topic alone: "
            f"`{command_line('penstock backup restore', self._location, options=words)}`. "
            "Then run this again with `--skip-existing`"
        )

    def _retried_before(self, state: QueueStatePage, name: str) -> Iterator[QueueOffset]:
        """Yield how far a queue has retried the letters of a dead-letter topic, if an earlier run has restored that."""
        topic = self._present.get(name)
        if topic is None or any(target.name == topic.name for target in self._found):
            return
        ancestors = {one.topic_id: one for one in topic.lineage.ancestors if one.ends is not None}
        for one in state.retried:
            if one.topic_id in ancestors and (offset := ancestors[one.topic_id].shared(one.partition, one.offset)):
                yield QueueOffset(topic=topic.name, partition=one.partition, offset=offset)

    async def run(self) -> None:
        """Create the planned queues, and restore their states. Their topics must be complete, and still `restoring`."""
        for topic in self.missing_topics:
            with contextlib.suppress(TopicExistsError):
                await self._create_missing(topic, validate_only=False)
        surviving = {topic.topic_id: name for name, topic in self._present.items()}
        for saved, topics, settings, has_other_topics in self._planned:
            state = await self._read(saved)
            # A default dead-letter topic has the letters of one topic, so its position goes with that topic's state.
            own = _letter_topics(saved.name, None, (target.name for target in topics))
            following = {topic_id: name for topic_id, name in surviving.items() if name in own or not has_other_topics}
            retried = [*restored_retries(state, self._found, following)]
            for name in sorted(own | {(settings or {}).get("dead_letter_topic") or ""}):
                retried += self._retried_before(state, name)
            with _restoring(saved.name):
                if settings is not None:
                    await self._create(saved.name, settings)
                if saved.is_paused:
                    await self._cluster.pause_queue(saved.name)
                for page in pages_of(restored_partitions(state, topics), retried):
                    await self._cluster.restore_queue_state(saved.name, page)

    async def _create(self, name: str, settings: Mapping[str, Any]) -> None:
        try:
            await self._cluster.create_queue_copy(name, **settings)
        except QueueExistsError:
            raise _refusal(name, "somebody has created it meanwhile: stop its workers, and delete it") from None
