"""Restores a backup. It never changes what the cluster has already, and may be repeated after an interruption.

Each kind of state (see `state_kinds`) is first compared with the cluster, and then all are written. Until that is
done, a topic has the setting `restoring`, with which it refuses producers and delivers no jobs to queues. The
setting's value is the "mark": the backup's name, and after a space the options with which the restore began.

A "tier" is a partition's segments in tiered storage. A restore can "attach" it instead of copying its records: the
cluster then reads them from the backup's location. Rules are numbered as in docs/internals/replication-rules/tiers.md.
"""

import asyncio
import contextlib
import copy
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import NamedTuple

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.calls.log_writer import RestoreLogWriter
from penstock.backup.concurrency import for_each
from penstock.backup.copies.replicas import factor_of_copy, factor_to_name
from penstock.backup.copies.retention import pause_for
from penstock.backup.errors import BackupError, ObjectError, may_be_intact
from penstock.backup.formats.backup_format import (
    MAX_EARLIER,
    BackupManifest,
    GroupOffsetBackup,
    LostOffsets,
    OffsetGap,
    TopicBackup,
    empty_batches,
    merged,
)
from penstock.backup.locations.object_store import DryRunStore, is_same_location
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans import state_kinds as kinds
from penstock.backup.plans.backup_plan import chosen
from penstock.backup.plans.letter_topics import changes_for
from penstock.backup.plans.metadata_plan import MetadataEntries
from penstock.backup.plans.restore_options import RestoreOptions as RestoreOptions
from penstock.backup.plans.restore_options import RestoreProgress as RestoreProgress
from penstock.backup.plans.restore_plan import (
    PartitionToRestore,
    TopicToRestore,
    at_risk,
    backup_in_mark,
    config_of,
    damage_in,
    has_tier,
    is_interrupted,
    is_restored_from,
    lineage_config,
    logs_of,
    mark_of,
    offsets_for,
    requests,
    targets,
    with_damage,
)
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore.backup_choice import BackupBefore, latest_of_other_cluster
from penstock.backup.restore.backup_reader import PARTITIONS_AT_ONCE
from penstock.backup.restore.backup_reader import BackupReader as BackupReader
from penstock.backup.restore.metadata_restore import MetadataRestore
from penstock.backup.restore.queue_restore import QueueRestore, queue_names, surviving_letter_topics
from penstock.backup.restore.restore_room import RestoreRoom
from penstock.backup.tiers.tier_job import attach_restored, row_of_format_1
from penstock.backup.tiers.tier_recovery import save_later_records
from penstock.client.admin.descriptions import TopicDescription
from penstock.client.errors import UnknownGroupError
from penstock.client.records import CommitPoint, TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.health_advice import ATTACHING, SKIPPING
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason
from penstock.protocol.retention_limits import WRONG_STATES, loses_events
from penstock.protocol.retention_pause import RetentionPause
from penstock.protocol.topology import ClusterTopology
from penstock.protocol.wording import some
from penstock.v1.group_service_pb2 import SingleRun

GROUPS_AT_ONCE = 16


class _Step(NamedTuple):
    """What a restore does for one kind of state."""

    plan: Callable[[], Awaitable[list[str]]]
    """Changes nothing. Raises an error at a conflict, and returns the names of what will be added."""
    write: Callable[[], Awaitable[None]]


@dataclass(slots=True)
class _Restore:
    """What the steps of one restore share."""

    manifest: BackupManifest
    options: RestoreOptions
    present: Mapping[str, TopicDescription]
    topics: Sequence[TopicToRestore]
    reader: BackupReader
    queues: QueueRestore

    def mark(self, topic: TopicBackup) -> str:
        """Return a topic's mark. A tiered one that must be copied lacks --attach, so it can leave the disks."""
        attaches = self.options.attaches and (has_tier(topic) or not self.is_tiered(topic))
        return mark_of(self.manifest.name, skips_damaged=self.options.skips_damaged, attaches=attaches)

    def is_tiered(self, topic: TopicBackup) -> bool:
        """Return whether a topic gets remote_storage."""
        changed = self.options.config.get("remote_storage", self.options.config.get("remote.storage.enable"))
        return bool(topic.config.get("remote_storage")) if changed is None else changed.lower() == "true"


class RestoreJob:
    """The job that restores one backup."""

    def __init__(
        self, cluster: BackupAdmin, place: BackupRepository, pace: ByteRateLimiter, now_ms: Callable[[], float]
    ) -> None:
        """`place` has the backups, `pace` limits how fast logs are written, and `now_ms` returns monotonic time."""
        self.result = RestoreProgress()
        self.say: Callable[[str], None] = self.result.notes.append
        """It is called with what the operator should hear before the restore ends."""
        self._cluster = cluster
        self._repository = place
        self._limiter = pace
        self._now_ms = now_ms

    async def find_backup(
        self, name: str | None, wishes: RestoreOptions, *, validate_only: bool, before: BackupBefore | None = None
    ) -> BackupManifest:
        """Return the backup to restore: by the beginning of its name, or before a time. Raises BackupError."""
        if wishes.takes_over or wishes.attaches:
            cluster_uuid = await self._check_location(wishes)
            topic_ids = {topic.topic_id for topic in await self._cluster.list_topics()}
            if validate_only:  # the dry run plans with the backup that has the later records
                self._repository = copy.copy(self._repository)
                self._repository.store = DryRunStore(self._repository.store, self._cluster.now_ms())
            now_ms = self._cluster.now_ms()
            self.result.notes += await save_later_records(self._repository, cluster_uuid, now_ms, topic_ids)
        manifest = await (self._repository.find(name) if name else self._default_backup(wishes, before))
        elsewhere: list[str] = []
        if not manifest.topics:
            elsewhere = await self._tell_no_topic(manifest)
        elif manifest.omitted and (wishes.topics or not wishes.renames):
            elsewhere = await self._tell_omitted(manifest, wishes.topics)
        if elsewhere and not name:  # whoever names a backup asks for no more than it has
            present = {topic.name for topic in await self._cluster.list_topics()}
            self.result.lacks_wanted = not present.issuperset(elsewhere)
        return manifest

    async def _default_backup(self, options: RestoreOptions, before: BackupBefore | None) -> BackupManifest:
        """Return the backup from which an interrupted restore of these topics has begun, or else the latest one."""
        names = await (self._repository.names() if before is None else before.names(self._repository))
        if (interrupted := await self._interrupted(options, names)) is not None:
            return interrupted
        latest = await self._repository.find(names[-1] if names and before is not None else None)
        latest = await self._of_lost_cluster(latest) or latest
        try:
            # `targets` raises if a backup lacks the topics. Then the error names the newest backup that has them.
            targets(latest, options.topics, options.renames)
        except BackupError as error:
            if (having := await self._repository.latest_where(names, partial(_has_targets, options))) is None:
                raise
            raise BackupError(f"{error}. Restore an earlier one: --backup {having.name}") from None
        return latest

    async def _interrupted(self, options: RestoreOptions, names: Sequence[str]) -> BackupManifest | None:
        present = {topic.name: topic for topic in await self._cluster.list_topics()}
        held = await self._repository.held_by(await self._holder())
        begun = sorted({*held, *map(backup_in_mark, present.values())}.intersection(names))

        def is_begun(manifest: BackupManifest) -> bool:
            selected = targets(manifest, options.topics, options.renames) if _has_targets(options, manifest) else []
            return is_interrupted(manifest.name, selected, present, is_held=manifest.name in held)

        return await self._repository.latest_where(begun, is_begun)

    async def _of_lost_cluster(self, latest: BackupManifest) -> BackupManifest | None:
        """Look past the backups that a service has made of this cluster, if it is a new one in place of a lost one."""
        if not latest.clusters or latest.clusters[0] != (await self._cluster.list_tiers()).cluster_uuid:
            return None
        if (other := await latest_of_other_cluster(self._repository, latest)) is None:
            return None
        names = [name for name in await self._repository.names() if other.name < name <= latest.name]
        if await self._repository.latest_where(names, lambda one: bool(one.topics)):
            self.say(
                f"backup {latest.name} is of this cluster itself. For another cluster's, use --backup {other.name}"
            )
            return None
        self.say(f"the backups after {other.name} are of this new cluster and have no topic, so that one is chosen")
        return other

    async def _tell_no_topic(self, manifest: BackupManifest) -> list[str]:
        """Name the latest backup that has topics. Return them if it is an earlier one."""
        having = await self._repository.latest_where(await self._repository.names(), lambda one: bool(one.topics))
        advice = "No backup here has any" if having is None else f"The latest that has some: --backup {having.name}"
        self.say(f"warning: backup {manifest.name} has no topic, so no record is restored. {advice}")
        return [] if having is None or having.name > manifest.name else [topic.name for topic in having.topics]

    async def _tell_omitted(self, manifest: BackupManifest, patterns: Sequence[str]) -> list[str]:
        """Name the earlier backups with the wanted topics that this one has left out. Return those topics."""
        omitted, elsewhere = {*(manifest.omitted or ())}, []
        names = [name for name in await self._repository.names() if name < manifest.name][-MAX_EARLIER:]

        def wanted_of(one: BackupManifest) -> list[str]:
            return chosen((topic.name for topic in one.topics if topic.topic_id in omitted), patterns)

        def has_some(one: BackupManifest) -> bool:
            return bool(wanted_of(one))

        while omitted and (having := await self._repository.latest_where(names, has_some)) is not None:
            topics = wanted_of(having)
            elsewhere += topics
            advice = f"Restore them afterwards with --backup {having.name} --skip-existing"
            self.say(f"warning: backup {manifest.name} has left out these topics: {some(topics)}. {advice}")
            omitted.difference_update(one.topic_id for one in having.topics)
            names = [name for name in names if name < having.name]
        return elsewhere

    async def _holder(self) -> str:
        """Return the name under which restores into this cluster hold their backups."""
        return f"restore-{(await self._cluster.list_tiers()).cluster_uuid}"

    async def _begun(self) -> dict[str, str]:
        """Return the topics that are being restored, each with the name of its backup."""
        topics = await self._cluster.list_topics()
        return {one.name: backup_in_mark(one) for one in topics if one.config.restoring}

    async def run(self, manifest: BackupManifest, wishes: RestoreOptions, *, validate_only: bool) -> None:
        """Restore a backup. Raises BackupError and PenstockError."""
        await self._cluster.check_own_addresses()
        present = {topic.name: topic for topic in await self._cluster.list_topics()}
        holder = await self._holder()
        held = await self._repository.held_by(holder)
        to_restore, opened = _targets(manifest, wishes, present, is_held=manifest.name in held)
        reader = BackupReader(self._repository, manifest, skips_damaged=wishes.skips_damaged)
        await reader.open()
        queues = QueueRestore(self._cluster, reader.queue_state, self.result.notes, wishes, self._repository.address)
        restore = _Restore(manifest, wishes, present, to_restore, reader, queues)
        steps = kinds.walk(kinds.CopyTool.BACKUP, await self._steps(restore))
        for kind, step in reversed(steps):  # what a kind needs is known before the kinds that it refers to are planned
            self.result.added = {kind.key: await step.plan(), **self.result.added}
        self.result.topics = [target.name for target in (*opened, *to_restore)]
        if not validate_only:
            held += await self._hold(manifest.name, holder) if to_restore else []
            await reader.before_skipping_intact(partial(self._hold_skipped, manifest.name))
            for _, step in steps:
                await step.write()
            for target in to_restore:
                await self._open(target, restore)
            await self._release(held, holder)
        lost_before = [lost for target in opened for lost in damage_in(present[target.name])]
        self.result.lost, self.result.lost_queues = merged([*lost_before, *reader.lost]), list(reader.lost_queues)

    async def _hold_skipped(self, name: str, skipped: str) -> None:
        """Keep a backup from being pruned, since it may have the only copy of an object that is left out."""
        try:
            self.say(await self._repository.hold(name, f"a restore has skipped {skipped}", "skipped"))
        except BackupError as error:
            self.say(f"{skipped} may be intact, and may be pruned with backup {name}: {error}")

    async def _open(self, target: TopicToRestore, restore: _Restore) -> None:
        """Open a complete topic to producers, with its final lineage. Its records have not aged in the backup."""
        lost = [one for one in restore.reader.lost if one.topic == target.name]
        if (begun := restore.present.get(target.name)) is not None:  # what that run skipped may be mended by now
            lost += at_risk(target, skips_damaged=SKIPPING in begun.config.restoring)
        config, now_ms = with_damage(lineage_config(target.topic), lost), self._cluster.now_ms()
        settings = (await self._cluster.describe_topic(target.name)).config
        if not settings.retention_ms:  # a renamed topic may get that of its original later
            settings = replace(settings, retention_ms=target.topic.config.get("retention_ms"))
        former, away_ms = RetentionPause.of([target.topic.pause]), now_ms - restore.manifest.created_ms
        if pause := await pause_for(self._cluster, target.name, settings, now_ms, former=former, away_ms=away_ms):
            config["pause"] = pause
        await self._cluster.alter_topic(target.name, config, reset=["restoring"])

    async def _steps(self, restore: _Restore) -> dict[kinds.StateKind, _Step]:
        metadata = await self._load_metadata(restore)
        return {
            **{kind: _Step(partial(metadata.plan, kind), partial(metadata.write, kind)) for kind in kinds.IN_ENTRIES},
            kinds.TOPICS: self._topic_step(restore),
            kinds.RECORDS: self._record_step(restore),
            kinds.GROUP_OFFSETS: self._group_step(restore),
            kinds.QUEUES: _Step(partial(self._plan_queues, restore), restore.queues.run),
        }

    async def _load_metadata(self, restore: _Restore) -> MetadataRestore:
        reader, options = restore.reader, restore.options
        checked = () if options.ignores_schema_ids else restore.topics
        entries = await (reader.metadata() if options.with_metadata else reader.metadata_if_whole(checked))
        self.result.lacks_metadata = reader.lacks_metadata
        if entries is None or reader.lacks_metadata:
            self.result.notes.append("the backup has lost its schemas, so schema ids in the records are not checked")
            self.result.lacks_wanted |= options.with_needed_schemas
        metadata = MetadataRestore(self._cluster, options, self.result, partial(_schema_ids, restore))
        await metadata.load(entries or (), restore.manifest.topics, restore.topics, restore.present.values())
        return metadata

    def _topic_step(self, restore: _Restore) -> _Step:
        new = [target for target in restore.topics if target.name not in restore.present]

        async def plan() -> list[str]:
            await self._create(new, restore, validate_only=True)
            await self._alter_begun(restore, validate_only=True)
            return [*(target.name for target in restore.topics), *restore.queues.missing_topics]

        async def write() -> None:
            await self._create(new, restore, validate_only=False)
            await self._alter_begun(restore, validate_only=False)

        return _Step(plan, write)

    async def _alter_begun(self, restore: _Restore, *, validate_only: bool) -> None:
        """Give the topics of an interrupted restore the options of this run."""
        options, present = restore.options, restore.present
        for target in restore.topics:
            mark = restore.mark(target.topic)
            if target.name in present and (options.config or present[target.name].config.restoring != mark):
                risk = at_risk(target, skips_damaged=options.skips_damaged)
                changes = changes_for(target.name, options.config)
                config = with_damage(lineage_config(target.topic), risk) | {**changes, "restoring": mark}
                altered = await self._cluster.alter_topic(target.name, config, validate_only=validate_only)
                _check_events(target, altered, options)

    def _record_step(self, restore: _Restore) -> _Step:
        options, cluster_uuid = restore.options, ""

        async def plan() -> list[str]:
            nonlocal cluster_uuid
            counts = {name: sum(one.end - one.log_start for one in topic.partitions) for topic, name in restore.topics}
            self.result.total_records = sum(counts.values())
            await restore.reader.check(logs_of(restore.topics))
            cluster_uuid = await self._check_location(options) if options.attaches else ""
            older = [log for log in logs_of(restore.topics) if log.saved.index and options.attaches]
            await for_each(older, partial(self._check_index, restore), PARTITIONS_AT_ONCE)
            for topic, name in restore.topics:
                if options.attaches and restore.is_tiered(topic) and not has_tier(topic):
                    self.say(f"topic {name} is copied: this location has a second copy of it, not its tier")
            return [f"up to {count:,} in {name}" for name, count in counts.items() if count]

        async def write() -> None:
            if options.attaches:
                self.result.notes += await self._repository.claim(cluster_uuid, takes_over=options.takes_over)
                # Rule 100: no tier is pruned while a topic has the mark. This raises if the backup was pruned before.
                await self._repository.find(restore.manifest.name)
            await self._fill(restore)

        return _Step(plan, write)

    async def _check_index(self, restore: _Restore, log: PartitionToRestore) -> None:
        """Raise BackupError if a tier of format 1 cannot be attached."""
        saved, skips = log.saved.stable, False
        while True:
            try:
                await row_of_format_1(self._repository, log.partition, saved, skips=skips)
            except ObjectError as error:
                if skips or may_be_intact(error) or not restore.options.skips_damaged:
                    text = f"the tier of topic {log.topic} lacks its index, and {error}. Nothing was changed"
                    advice = "" if may_be_intact(error) else "--skip-damaged restores the rest. "
                    others = "To restore other topics first, give --topics and --metadata, which keeps its schemas"
                    raise BackupError(f"{text}. {advice}{others}") from error
            else:
                return
            for segment in saved.segments:  # this notes what is lost
                await restore.reader.batches(log, segment, segment.start)
            skips = True

    def _group_step(self, restore: _Restore) -> _Step:
        groups: dict[str, list[GroupOffsetBackup]] = {}

        async def plan() -> list[str]:
            saved = offsets_for(restore.manifest.offsets, restore.topics)
            groups.update(await self._plan_groups(saved, restore.options.skipped_groups))
            self.result.groups = len(groups)
            return list(groups)

        async def write() -> None:
            for group, offsets in groups.items():
                await self._commit(group, offsets, self._cluster.now_ms() - restore.manifest.created_ms)

        return _Step(plan, write)

    async def _plan_queues(self, restore: _Restore) -> list[str]:
        manifest, options = restore.manifest, restore.options
        if options.with_queues and manifest.queues:
            every = not (options.topics or options.renames)
            self.result.queues = await restore.queues.plan(manifest, restore.topics, restore.present, every=every)
        return self.result.queues

    async def _hold(self, name: str, holder: str) -> list[str]:
        """Keep a backup from being pruned until the restore is complete. Return its name if it is held."""
        try:
            await self._repository.hold(name, "a restore from it is not complete", holder)
        except BackupError as error:
            self.say(f"backup {name} may be pruned meanwhile, and then an interrupted restore cannot go on: {error}")
            return []
        return [name]

    async def _release(self, held: Iterable[str], holder: str) -> None:
        """End this cluster's holds on the backups that no topic waits for. That also ends those of abandoned runs."""
        for name in sorted({*held}.difference((await self._begun()).values())):
            try:
                await self._repository.release(name, holder)
            except BackupError as error:
                self.say(f"the restore is complete, but its hold on backup {name} stays until it is deleted: {error}")

    async def _check_location(self, options: RestoreOptions) -> str:
        """Return the cluster's UUID. Raises BackupError unless it can have its tiers in the repository."""
        tiers, address = await self._cluster.list_tiers(), self._repository.address
        if not is_same_location(address, tiers.location):
            text = f"--attach needs nodes with tier.location = {address!r}, and they have {tiers.location or 'none'}"
            raise BackupError(f"{text}. Without --attach the records are copied")
        if not options.takes_over:
            self._repository.check_owner(await self._repository.owner(), tiers.cluster_uuid)
        return tiers.cluster_uuid

    async def _create(self, to_restore: Sequence[TopicToRestore], restore: _Restore, *, validate_only: bool) -> None:
        """Create the topics. They get a pause already, for the operator who keeps what an interrupted restore left."""
        options, now_ms = restore.options, self._cluster.now_ms()
        brokers = await self._cluster.list_brokers()
        machines = ClusterTopology.of(brokers).machine_count(broker.node_id for broker in brokers)
        for target in to_restore:
            topic, name = target
            factor = options.replication_factor or factor_of_copy(topic.replication_factor, machines)
            if validate_only and factor < topic.replication_factor and options.replication_factor is None:
                self.result.notes.append(f"topic {name} gets {factor} replicas instead of {topic.replication_factor}")
            risk = at_risk(target, skips_damaged=options.skips_damaged)
            config = with_damage(config_of(target, factor, options.config, restore.mark(topic)), risk)
            config["pause"] = RetentionPause.of([topic.pause]).followed_by(now_ms - restore.manifest.created_ms, now_ms)
            if options.attaches and has_tier(topic):
                config["remote_storage"] = True
            named = options.replication_factor or factor_to_name(factor)
            created = await self._cluster.create_topic(
                name, len(topic.partitions), named, config, validate_only=validate_only
            )
            if validate_only:
                _check_events(target, created, options)
                self.result.notes += _lifted_notes(target, created)

    # ---- records

    async def _fill(self, restore: _Restore) -> None:
        """Write or attach the records of all partitions. Then trim each log to the start that it has in the backup."""
        ids = {topic.name: topic.topic_id for topic in await self._cluster.list_topics()}
        topics, reader = {name: topic for topic, name in restore.topics}, restore.reader
        is_paced = any(map(restore.is_tiered, topics.values())) and bool((await self._cluster.list_tiers()).location)
        room = RestoreRoom(self._cluster, self._now_ms, self.say)

        async def fill(log: PartitionToRestore) -> None:
            topic, partition = topics[log.topic], TopicPartition(log.topic, log.partition)
            writer = self._cluster.writer(partition, ids[log.topic], restore.mark(topic))
            if restore.options.attaches and (log.saved.index or (topic.is_tier and reader.row(log).entries)):
                await self._attach(writer, log, ids[log.topic], restore)
                if log.saved.stable_end is not None:  # rule 109: these records are not in the tier
                    await self._fill_partition(writer, log, restore, None, start=log.saved.stable.end)
                return
            await self._fill_partition(writer, log, restore, room if is_paced and restore.is_tiered(topic) else None)

        # What no catalog has comes first, since no later backup can stand in for it if this one is pruned.
        logs = sorted(logs_of(restore.topics), key=lambda log: bool(reader.row(log).entries))
        try:
            await for_each(logs, fill, PARTITIONS_AT_ONCE)
        except PenstockError as error:
            if Reason.STORE_FULL.name in str(error) and any(map(restore.is_tiered, topics.values())):
                self.say(_LARGER_THAN_DISKS)
            raise
        await self._trim(restore)

    async def _attach(
        self, writer: RestoreLogWriter, log: PartitionToRestore, topic_id: bytes, restore: _Restore
    ) -> None:
        """Give a partition its tier. That has the records, so the log gets only empty batches."""
        partition, saved, reader = TopicPartition(log.topic, log.partition), log.saved.stable, restore.reader
        for filler in empty_batches(OffsetGap(log_end := await writer.write([]), saved.end)):
            await writer.write([filler])
        lost = [one for one in reader.lost if one[:2] == partition and one.first_offset < saved.end]
        missing_end = max((min(one.last_offset + 1, saved.end) for one in lost), default=0)
        if log_end <= saved.end:  # a longer log has its tier from an interrupted restore
            row = reader.row(log)
            if saved.index:
                row = await row_of_format_1(self._repository, log.partition, saved, skips=restore.options.skips_damaged)
                missing_end = max([missing_end, *(entry.end for entry in row.entries if not entry.size_bytes)])
            await attach_restored(self._cluster, self._repository, (partition, topic_id), saved, missing_end, row)
        if missing_end:
            text = f"topic {log.topic}: readers of partition {log.partition} wait where its tier has lost records"
            self.result.notes.append(f"{text}, until you run `penstock backup create` with --skip-missing")
        self.result.records += saved.end - saved.log_start

    async def _fill_partition(
        self,
        writer: RestoreLogWriter,
        log: PartitionToRestore,
        restore: _Restore,
        room: RestoreRoom | None,
        start: int = 0,
    ) -> None:
        """Append what the log does not have yet. A tier has the records below `start`."""
        reader, first = restore.reader, max(start, log.saved.log_start)
        end = await writer.write([])
        # Empty batches up to the first segment keep the records at their offsets. They are trimmed in the end.
        for filler in empty_batches(OffsetGap(end, reader.first_offset(log))):
            end = await writer.write([filler])
        self.result.records += max(0, end - first)
        reads_from = start if restore.options.skips_damaged else end
        async with contextlib.aclosing(reader.log_batches(log, end, reads_from)) as segments:
            async for batches in segments:
                for portion in requests(batches, end):
                    size, before = sum(len(batch.kafka_batch or batch.batch) for batch in portion), max(end, first)
                    if room is not None:
                        await room.take(size)
                    end = await writer.write(portion)
                    self.result.records += max(0, end - before)
                    if wait_ms := self._limiter.wait_ms(size, self._now_ms()):
                        await asyncio.sleep(wait_ms / 1000)
        if end != log.saved.end:
            raise BackupError(f"a log ends at {end} instead of {log.saved.end}: delete the topic, and restore it again")

    async def _trim(self, restore: _Restore) -> None:
        for topic, name in restore.topics:
            starts = {at: one.log_start for at, one in enumerate(topic.partitions) if one.log_start}
            for (_, at), start in (one for one in sorted(restore.reader.deleted.items()) if one[0][0] == name):
                deleted = LostOffsets(name, at, starts.get(at, 0), start - 1)
                self.result.notes.append(f"topic {deleted}: deleted from the location while the restore ran")
                starts[at] = start
            for one in await self._cluster.trim_topic(name, starts) if starts else ():
                if one.error:
                    raise one.error

    # ---- groups

    async def _plan_groups(
        self, groups: dict[str, list[GroupOffsetBackup]], skipped: Sequence[str]
    ) -> dict[str, list[GroupOffsetBackup]]:
        """Return the groups whose offsets are restored.

        Raises BackupError if a group cannot get its offsets, because it would then read the topics again.
        """
        for group in chosen(groups, skipped) if skipped else ():
            del groups[group]
            self.result.notes.append(f"group {group!r} is left out: it gets no offsets in the restored topics")
        if not groups:
            return groups
        queues = await queue_names(self._cluster)
        problems = [f"{name!r} is the name of a queue" for name in queues & groups.keys()]

        async def check(group: str) -> None:
            with contextlib.suppress(UnknownGroupError):
                if (await self._cluster.describe_group(group, lag=False)).members:
                    problems.append(f"group {group!r} has members")

        present = {one.group_id for one in await self._cluster.list_groups()}
        await for_each(sorted(present & groups.keys()), check, GROUPS_AT_ONCE)
        if problems:
            text = f"offsets cannot be restored: {some(sorted(problems))}"
            raise BackupError(f"{text}. Nothing was changed. {_WAYS_OUT}")
        return groups

    async def _commit(self, group: str, offsets: Sequence[GroupOffsetBackup], away_ms: int) -> None:
        """Restore a group. Its time in the backup does not count as idle, since it may have run meanwhile."""
        run = None
        if len(runs := {one.single_run for one in offsets}) == 1 and (saved := runs.pop()):
            run = SingleRun(first_ms=saved[0] + max(0, away_ms), last_ms=saved[1] + max(0, away_ms))
        points = {
            TopicPartition(one.topic, one.partition): CommitPoint(one.offset, metadata=one.metadata) for one in offsets
        }
        try:
            results = await self._cluster.restore_offsets(group, points, run)
            errors = [one.error for one in results if one.error is not None]
        except PenstockError as error:
            errors = [error]
        if errors:
            text = f"the offsets of group {group!r} are not restored: {errors[0].message}"
            raise BackupError(f"{text}. The topics have their records, and stay closed to producers. {_WAYS_OUT}")


_LARGER_THAN_DISKS = (
    "a tiered topic leaves the disks during its restore if the nodes have a tier.location and its backup service runs: "
    "start that, and run this again"
)
_WAYS_OUT = "Stop the consumers and run this again, or leave groups out with --skip-groups"


async def _schema_ids(restore: _Restore, saved: MetadataEntries, wanted: Collection[int]) -> dict[int, str]:
    """Return the ids that the records name, each with a topic that has it.

    A segment that an attached tier lacks may come back. It may name any schema of its topic's subjects, or any at all
    if the topic has no subject although its other records name schemas.
    """
    used, unread = await restore.reader.schema_ids(restore.topics, saved, wanted), dict[int, str]()
    lacking = {one.topic for one in restore.reader.lost if restore.options.attaches}
    for topic in (topic for topic, name in restore.topics if name in lacking and has_tier(topic)):
        subjects = f"{topic.name}-key", f"{topic.name}-value"
        own = {one for (subject, _), one in saved.versions.items() if subject in subjects}
        unread |= {one: topic.name for one in wanted if one in own or (not own and topic.name in used.values())}
    return unread | used


def _check_events(target: TopicToRestore, planned: TopicDescription, options: RestoreOptions) -> None:
    """Refuse settings of the operator that would take records from an event store."""
    settings = asdict(planned.config)
    saved = {**settings, "key_index": False, **target.topic.config}  # a backup leaves key_index out if it is off
    if options.config and not options.may_lose_events and loses_events(saved, settings):
        text = f"it has key_index, and --config would delete or compact its records, so that {WRONG_STATES}"
        raise BackupError(f"topic {target.name}: {text}. Confirm with --yes")


def _lifted_notes(target: TopicToRestore, created: TopicDescription) -> list[str]:
    """Say how a renamed topic gets the retention that it was restored without."""
    lifted = [f"{name}={value}" for name, value in target.lifted_limits.items() if not getattr(created.config, name)]
    if not lifted or "delete" not in created.config.cleanup_policy:
        return []
    alter = command_line("penstock topic alter", target.name, options=" ".join(f"--config {one}" for one in lifted))
    return [f"topic {target.name} keeps its records. To give it the retention of {target.topic.name}: `{alter}`"]


def _has_targets(options: RestoreOptions, manifest: BackupManifest) -> bool:
    with contextlib.suppress(BackupError):
        return bool(targets(manifest, options.topics, options.renames))
    return False


def _targets(
    manifest: BackupManifest, options: RestoreOptions, present: Mapping[str, TopicDescription], *, is_held: bool
) -> tuple[list[TopicToRestore], list[TopicToRestore]]:
    """Return the topics that are still to be restored, and those that an interrupted run has opened already."""
    selected, opened = targets(manifest, options.topics, options.renames), []
    if is_interrupted(manifest.name, selected, present, is_held=is_held):
        opened = [one for one in selected if is_restored_from(present.get(one.name), one.topic)]
    marks, done = {name: topic.config.restoring for name, topic in present.items()}, {one.name for one in opened}
    done |= surviving_letter_topics(selected, present)
    selected = [one for one in selected if one.name not in done]
    existing = [name for _, name in selected if name in marks and backup_in_mark(present[name]) != manifest.name]
    if existing and not options.skips_existing:
        text = f"nothing is overwritten, but these topics exist: {some(existing)}"
        if left := [name for name in existing if marks[name]]:
            text += f". The restore of {left[0]} from {backup_in_mark(present[left[0]])} is not complete: delete it"
        raise BackupError(f"{text}. Choose others (--topics), other names (--rename), or --skip-existing")
    to_restore = [target for target in selected if target.name not in existing]
    for topic, name in to_restore:
        for option, is_given in ((SKIPPING, options.skips_damaged), (ATTACHING, options.attaches)):
            if option in marks.get(name, "") and not is_given:
                raise BackupError(f"the restore of topic {name} was begun with{option}: use that again")
        if name in present and len(present[name].partitions) != len(topic.partitions):
            raise BackupError(f"topic {name} has another number of partitions than in the backup: delete it")
    return to_restore, opened
