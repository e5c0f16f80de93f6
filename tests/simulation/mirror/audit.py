"""Checks rules 59 to 68 and 78, by what the cluster commits, what the source had, and what the mirror's programs say.

It uses none of the mirror's code. Its methods raise Violation.
"""

from dataclasses import dataclass, field
from urllib.parse import parse_qs

from penstock.internal.v1 import offsets_pb2
from penstock.storage import PartitionKey
from penstock.v1 import mirror_service_pb2 as pb
from tests.simulation.cluster.checks import records_of
from tests.simulation.cluster.clocks import EPOCH_S
from tests.simulation.mirror.copies import HERE, Copy
from tests.simulation.mirror.kafka_cluster import DELETED, SCHEMA
from tests.violation import Violation

ROUNDING_S = 0.003


def setting_of(text):
    """Return the parts of the setting `mirror`."""
    return {name: values[0] for name, values in parse_qs(text, keep_blank_values=True).items()}


@dataclass(eq=False)
class CopiedTopic:
    name: str
    topic_id: bytes
    source: object
    setting: dict[str, str]
    """Empty: it is promoted."""
    copies: list[Copy] = field(default_factory=list)
    replaced: dict[str, int] = field(default_factory=dict)
    """Former tokens, each with the version of the metadata that has replaced it."""
    opener: object = None
    """The job that has promoted it."""
    at_opening: list[tuple[object, int]] = field(default_factory=list)
    """Each partition's history and high watermark in the source."""

    @property
    def is_closing(self):
        return self.setting.get("state") == "closing"

    @property
    def is_followed(self):
        return bool(self.setting) and not self.is_closing


class Audit:
    def __init__(self, world):
        self._world, self._kafka, self._count = world, world.kafka, world.checks.count
        self.topics = {}
        """By name."""
        self.by_id = {}
        self.schemas = 0
        """This cluster has those up to this id."""
        self.offsets = {}
        """By group and copy: the CommitValue."""
        self.promotions = {}
        """By token: the job that has drawn it."""
        self.accepts_gaps = False
        self._moved = {}
        """By group and copy: the offset with which it has moved."""

    @property
    def _now(self):
        return self._world.scheduler.now

    def copy_of(self, topic_id, index):
        return self.by_id[topic_id].copies[index]

    def copy_from(self, source):
        """Return the copy of a partition of the source, or None."""
        topic = self.topics.get(source.topic.name)
        return next((copy for copy in topic.copies if copy.source is source), None) if topic else None

    @property
    def has_right_clocks(self):
        """No clock has jumped yet. The age of a report goes by its coordinator's clock, trusted or not."""
        return not self._world.time.jumps

    def could_know(self, since):
        """No client can tell a deposed leader's end from the true one while the other brokers do not answer."""
        return self._kafka.misled_at < since

    # ---- metadata

    def on_image(self, _, image):
        for info in image.topics.values():
            setting, topic = setting_of(info.config.mirror), self.by_id.get(info.topic_id)
            if topic is None and setting:
                source = self._kafka.by_id[bytes.fromhex(setting["topic_id"])]
                topic = CopiedTopic(info.name, info.topic_id, source, setting)
                self.topics[info.name] = self.by_id[info.topic_id] = topic
            if topic is not None:
                if len(info.partitions) > len(topic.source.partitions):
                    raise Violation(f"OneHistory: {topic.name} has more partitions than its source")
                new = topic.source.partitions[len(topic.copies) : len(info.partitions)]
                topic.copies += [Copy(topic.name, source) for source in new]
                if setting != topic.setting:
                    self._on_setting(topic, setting, image.version)

    def _on_setting(self, topic, setting, version):
        if setting.get("token") in topic.replaced or not topic.setting:
            raise Violation(f"Fenced: {topic.name} has the token {setting.get('token')} again")
        if not setting:
            self._on_opened(topic)
        if topic.setting["token"]:
            topic.replaced[topic.setting["token"]] = version
        topic.setting = setting
        self._count("changes of the token")

    def _on_opened(self, topic):
        if not topic.is_closing:
            raise Violation(f"Fenced: {topic.name} is writable, and no promotion had it")
        job = self.promotions[topic.setting["token"]]
        topic.opener, topic.at_opening = job, [(one.log, one.log.end) for one in topic.source.partitions]
        self._count("forced promotions" if job.is_forced else "promotions")
        for copy in () if job.is_forced else topic.copies:
            self._check_promoted(copy, job)

    def _check_promoted(self, copy, job):
        """Whatever the job will still say, the copy has all of a history that the source had while it ran."""
        histories = copy.source.histories[job.histories.get(copy.source, 0) :]
        logs = [log for log in histories if copy.is_prefix_of(log)]
        if self.could_know(job.began):
            if not logs:
                copy.breach("Complete", "it is promoted, and no prefix of the source's log")
            if copy.end < copy.source.lowest_since(job.began)[1]:
                copy.breach("Complete", f"it is promoted at {copy.end}, and the source always had more")
        if logs and (key := copy.stale_key(logs[-1])) is not None and self.has_right_clocks:
            copy.breach("NoStaleKey", f"it is promoted with a value for {key}, which the source has deleted")
        for group in self._kafka.groups.values() if job.with_groups else ():
            self.check_followed(copy, group, job.began, "Groups")

    def check_followed(self, copy, group, since, check):
        """A copied offset lies among those that the group has had since then. So does the lack of one."""
        there, here = group.offsets_since(copy.source, since), self.offsets.get((group.group_id, copy))
        if copy.source.topic.is_deleted or (here is not None and not _is_copied(here)):
            return
        offset = DELETED if here is None else here.offset
        least = min(*there, copy.source.lowest_since(since)[1], copy.end)
        most = max(*there, copy.source.log.start)
        if max(there) == DELETED:  # a group with an undecided transaction does not show its deletions
            most = offset if group.unsettled_at >= since else DELETED
        if not least <= offset <= most:
            copy.breach(check, f"{group.group_id} has {offset} here, and had {there} since {since:.3f}")

    # ---- records

    def on_extended(self, _, truth, batch):
        if truth.key.topic_id in self.by_id:
            truth.trim_asked = truth.end  # whether it is right is for `on_progress`
            self._on_batch(self.by_id[truth.key.topic_id], self.copy_of(*truth.key), batch)
        else:
            for record in records_of(batch):
                self._on_internal(offsets_pb2.OffsetsKey.FromString(record.key), record.value)

    def _on_batch(self, topic, copy, batch):
        records = records_of(batch)
        if any(one.value and one.value.startswith(HERE) for one in records):
            if topic.setting:
                copy.breach("Fenced", f"a producer has written offset {batch.base_offset} while it is mirrored")
            copy.has_own_records = True
            return
        if copy.has_own_records or copy.stated_end is not None:
            copy.breach("TrueEnd", f"a mirror has written offset {batch.base_offset} after the promotion")
        had_records, copy.end = bool(copy.records), batch.last_offset + 1
        for record in records:
            self._on_record(copy, record)
        if not any(copy.end <= log.stable_end and copy.is_prefix_of(log) for log in copy.source.histories):
            log = copy.source.log
            rule = "OneHistory" if len(copy.source.histories) > 1 else "NoGap"
            copy.breach(
                rule, f"it ends at {copy.end}, the source at {log.stable_end}; differs at {copy.differs_at(log)}"
            )
        if had_records and (lost := copy.lost_offset(batch.base_offset, batch.last_offset)) is not None:
            if copy.state.state.skipped_below <= lost:
                copy.breach("NoGap", f"offset {lost} was deleted before it was copied, and nobody is told")
            self._count("accepted gaps")

    def _on_record(self, copy, record):
        if all(log.committed.get(record.offset) != record for log in copy.source.histories):
            copy.breach("CommittedOnly", f"the source has not committed {record}")
        copy.records[record.offset] = record
        self._count("records")
        if (schema := int(dict(record.headers)[SCHEMA])) > self.schemas and self._world.traits.schemas_s:
            copy.breach("SchemasFirst", f"offset {record.offset} has schema {schema}, here are {self.schemas}")
        state, epoch = copy.state and copy.state.state, copy.source.epoch_of[record]
        if not (state and state.HasField("source_epoch") and state.source_epoch >= epoch):
            is_over = not self.topics[copy.name].setting  # its state may be deleted already
            if not is_over:
                copy.breach("EpochFirst", f"offset {record.offset} is of epoch {epoch}, which is not stored")

    def on_progress(self, _, partition):
        if partition.key.topic_id in self.by_id and partition.log_start_offset:
            copy = self.copy_of(*partition.key)
            copy.start = max(copy.start, partition.log_start_offset)
            if copy.start > copy.source.log.start:
                copy.breach("Complete", f"it starts at {copy.start}, the source at {copy.source.log.start}")

    # ---- __offsets

    def _on_internal(self, key, value):
        if key.HasField("mirror") and value is not None:
            self._on_state(self.copy_of(key.mirror.topic_id, key.mirror.partition), value)
        elif key.HasField("commit") and value is not None:
            copy = self.copy_of(key.commit.topic_id, key.commit.partition)
            self._on_commit(key.commit.group_id, copy, offsets_pb2.CommitValue.FromString(value))
        elif key.HasField("commit"):
            self._on_deletion(key.commit.group_id, self.copy_of(key.commit.topic_id, key.commit.partition))

    def _on_deletion(self, group_id, copy):
        former = self.offsets.pop((group_id, copy), None)
        self._moved.pop((group_id, copy), None)
        self._count("offsets deleted here")
        if former is not None and former.metadata == HERE.decode():
            copy.breach("CommitsStay", f"{group_id} had committed {former.offset} here, and has no offset now")
        commits = self._kafka.groups[group_id].commits.get(copy.source, ())
        if former and not copy.source.topic.is_deleted and all(offset != DELETED for _, offset, _ in commits):
            copy.breach("Groups", f"{group_id} loses its offset, which the source has never deleted")

    def _on_state(self, copy, value):
        former, copy.state = copy.state, (stored := offsets_pb2.MirrorValue.FromString(value))
        has_skipped = former and former.state.skipped_below < stored.state.skipped_below
        if has_skipped and former.state.progress.has_caught_up and not self.accepts_gaps:
            copy.breach("NoGap", f"it goes on from offset {stored.state.skipped_below}, and nobody has allowed that")
        if stored.state.may_lack_tombstones:
            self._count("overdue copies")
        if stored.state.HasField("progress"):
            since = (stored.reported_ms - stored.state.progress.behind_ms) / 1000 - EPOCH_S
            copy.stored_since = max(copy.stored_since, since)
            copy.on_stored(stored.state.progress.behind_ms, self._now)

    def _on_commit(self, group_id, copy, commit):
        former, self.offsets[group_id, copy] = self.offsets.get((group_id, copy)), commit
        if commit.metadata == HERE.decode():
            self._count("commits here")
            return
        self._count("copied offsets")
        if former is not None and former.metadata == HERE.decode():
            copy.breach("CommitsStay", f"{group_id} had committed {former.offset} here, and has {commit.offset} now")
        if commit.offset > copy.end or commit.HasField("leader_epoch"):
            copy.breach("NoSkip", f"{group_id} gets offset {commit.offset} with the end at {copy.end}, or an epoch")
        if commit.metadata not in {"", f"at {commit.offset}"}:
            copy.breach("NoSkip", f"{group_id} gets offset {commit.offset} with the metadata {commit.metadata!r}")
        commits = self._kafka.groups[group_id].commits.get(copy.source, ())
        logs = {log.number: log for _, offset, log in commits if offset >= commit.offset}
        if commit.offset > copy.start and not any(copy.agrees_below(commit.offset, log) for log in logs.values()):
            copy.breach("NoSkip", f"{group_id} gets offset {commit.offset}, and has not read all that is below it")
        if commit.offset < self._moved.get((group_id, copy), 0):
            copy.breach("NoRepeat", f"{group_id} has moved at {self._moved[group_id, copy]}, and gets {commit.offset}")
        self._check_outputs(self._kafka.groups[group_id], copy, commit.offset)

    def _check_outputs(self, group, copy, offset):
        """If the source is lost now, no input lacks its output (rule 78).

        It counts what the program had made when it first came so far. An input that it skipped has no output.
        """
        reached = next((time for time, at, _ in group.commits.get(copy.source, ()) if at >= offset), 0.0)
        for committed, output in group.outputs:
            inputs = output.inputs.get(copy.source, range(0))
            if committed <= reached and max(inputs.start, copy.source.log.start) < min(inputs.stop, offset):
                self._count("outputs before their offsets")
                if self._is_missing(output):
                    place = f"offset {output.record.offset} of {output.partition}"
                    copy.breach("OutputsFirst", f"{group.group_id} gets offset {offset}, and {place} is not here")

    def _is_missing(self, output):
        """Not if the source has lost it too, or if its topic was promoted."""
        source, record = output.partition, output.record
        topic, copy = self.topics.get(source.topic.name), self.copy_from(source)
        if source.topic.is_deleted or source.log.committed.get(record.offset) != record:
            return False
        if topic is not None and topic.source is source.topic and not topic.setting:
            return False
        if copy is None:
            return self._kafka.stale_at < output.written
        return copy.end <= record.offset and self.could_know(output.written)

    # ---- the calls of the programs

    def is_fenced(self, topic_id, token):
        """Whether every node knows that this token is replaced."""
        version = self.by_id[topic_id].replaced.get(token) if topic_id in self.by_id else None
        brokers = (machine.broker for machine in self._world.machines.values())
        return version is not None and all(one is None or one.image.version >= version for one in brokers)

    def on_fenced_write(self, what, topic_id, has_succeeded):
        self._count(f"fenced: {what}")
        if has_succeeded:
            raise Violation(f"Fenced: {self.by_id[topic_id].name}: a replaced token has written {what}")

    def on_end_told(self, asked, end):
        copy = self.copy_of(asked.topic_id, asked.partition)
        if end > self._world.checks.truth(PartitionKey(asked.topic_id, asked.partition)).end:
            copy.breach("TrueEnd", f"a leader has told the end {end}, and committed is {copy.end}")

    def on_report(self, update):
        copy, progress = self.copy_of(update.topic_id, update.partition), update.state.progress
        copy.reports.append(report := (update.token, self._now, progress.behind_ms))
        if progress.end_offset > copy.end:
            copy.breach("TrueLag", f"it is reported at {progress.end_offset}, and ends at {copy.end}")
        if progress.has_caught_up:
            self._check_lag(copy, self._now - progress.behind_ms / 1000)
        if progress.stop_cause:
            cause = pb.MirrorStopCause.Name(progress.stop_cause).removeprefix("MIRROR_STOP_CAUSE_").lower()
            self._count(f"reports of stops: {cause}")
            if cause not in self.causes(copy, progress.end_offset):
                copy.breach("TrueStop", f"it is stopped without a cause: {progress.problem}")
        return copy, report

    def _check_lag(self, copy, since):
        """A stored report counts from its arrival. Whoever takes the lag from it cannot know better."""
        if since <= copy.stored_since + ROUNDING_S or not self.has_right_clocks or not self.could_know(since - 1):
            return
        copy.check_has_all(since - ROUNDING_S, "a report")

    def causes(self, copy, end):
        """Return the reasons for which a copy may be stopped at this offset."""
        source = copy.source
        found = {
            "diverged": source.has_lost_served,
            "deleted": source.topic.is_deleted,
            "recreated": source.topic.is_deleted,
            "gap": source.log.start > end,
            "unreadable": any(one.magic != 2 for log in source.histories for one in log.batches),
        }
        return {cause for cause, is_true in found.items() if is_true}

    # ---- the results of the programs

    def on_promoted(self, job, result):
        for name, ends in result.ends.items():
            topic = self.topics[name]
            self._check_ends(job, topic, ends)
            if result.late:
                self._count("promotions with late records")
            elif self.could_know(job.began):
                self._check_nothing_missing(topic)

    def _check_ends(self, job, topic, ends):
        """A job whose last call gets no answer cannot tell whether a rival has opened the topic, with more."""
        if not topic.setting and topic.opener is not job:
            self._count("promotions that a rival has ended")
            return
        if topic.setting or len(ends) != len(topic.copies):
            raise Violation(f"TrueEnd: {topic.name} is said to be promoted at {ends}: {topic.setting}, {topic.copies}")
        for copy, end in zip(topic.copies, ends, strict=True):
            if end is not None and end != copy.end:
                copy.breach("TrueEnd", f"it is said to end at {end}, and ends at {copy.end}")
            copy.stated_end = copy.stated_end if end is None else end

    def _check_nothing_missing(self, topic):
        if len(topic.at_opening) > len(topic.copies):
            raise Violation(f"Complete: {topic.name} lacks a partition, and nobody is told")
        for copy, (log, end) in zip(topic.copies, topic.at_opening, strict=True):
            kept = [one for at, one in log.committed.items() if at < end and copy.source.log.committed.get(at) == one]
            kept = [one for one in kept if one.offset >= log.start and one.offset not in log.removed]
            if missing := [one.offset for one in kept if copy.records.get(one.offset) != one]:
                copy.breach("Complete", f"offsets {missing} are missing, and nobody is told")

    def on_forced(self, job, result):
        for name in result.promoted:
            topic, stated = self.topics[name], [one for one in result.partitions if one.partition.topic == name]
            self._check_ends(job, topic, [one.end for one in stated])
            for copy, one in zip(topic.copies, stated, strict=True):
                if (one.source_end or 0) > max(log.end for log in copy.source.histories):
                    copy.breach("TrueEnd", f"the source is said to have had {one.source_end}")

    def on_moved(self, job, group):
        """In each topic that was mirrored all the while, the group goes on exactly where it has stopped."""
        self._count("moved groups")
        for topic in (one for one in job.mirrored if one.setting and not one.source.is_deleted):
            for source in topic.source.partitions:
                if source in group.offsets:
                    self._check_moved(job, group, topic, source)
                elif (here := self.offsets.get((group.group_id, self.copy_from(source)))) and _is_copied(here):
                    raise Violation(f"NoSkip: {group.group_id} has moved, and keeps a deleted offset of {source}")

    def _check_moved(self, job, group, topic, source):
        if source.index >= len(topic.copies):
            raise Violation(f"NoRepeat: {group.group_id} has moved, and {source} is not here")
        copy, offset = topic.copies[source.index], group.offsets[source]
        here = self.offsets.get((group.group_id, copy))
        if here is not None and here.metadata == HERE.decode():
            return
        least = min(offset, source.lowest_since(job.began)[1]) if self.could_know(job.began) else 0
        if here is None or not least <= here.offset <= offset:
            copy.breach("NoRepeat", f"{group.group_id} has moved from {offset} to {here and here.offset}")
        self._moved[group.group_id, copy] = least


def _is_copied(commit):
    return commit.origin == offsets_pb2.COMMIT_ORIGIN_COPIED
