"""Restores the schemas, quotas, ACLs, users and the count of producer ids of a backup.

A schema id never comes to mean another schema, in a restored record or in one of the cluster's own. The backup's
records are read for their ids only if the two registries would differ after the restore.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence

from google.protobuf.message import DecodeError

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.copies.denials import lacking_denials
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import TopicBackup
from penstock.backup.plans.acl_text import kept_note
from penstock.backup.plans.cluster_history import ClusterHistory, has_foreign_topics, history_of
from penstock.backup.plans.metadata_plan import (
    MetadataEntries,
    acl_command,
    added_acls,
    added_names,
    counter_commands,
    covers,
    denials,
    is_same_schema,
    taken_ids,
)
from penstock.backup.plans.restore_options import RestoreOptions, RestoreProgress
from penstock.backup.plans.restore_plan import TopicToRestore
from penstock.backup.plans.schema_plan import SchemaAdditions, SchemaPlanner, deleted_versions
from penstock.backup.plans.state_kinds import ACLS, PRODUCER_IDS, RECORDS, SCHEMAS, StateKind
from penstock.client.admin.descriptions import TopicDescription
from penstock.client.errors import InvalidRequestError
from penstock.internal.v1.metadata_pb2 import AlterAcls, MetadataCommand
from penstock.protocol.reasons import Reason
from penstock.protocol.wording import some
from penstock.v1.schema_service_pb2 import ImportSchemasRequest

type FindSchemaIds = Callable[[MetadataEntries, Collection[int]], Awaitable[Mapping[int, str]]]
"""Reads the records to be restored. Returns the ids that SchemaIdFinder finds, each with a topic that has it."""

_ADVICE = "Restore into a new cluster"


class MetadataRestore:
    """The part of a restore that is about the backup's metadata entries. Raises BackupError and PenstockError."""

    def __init__(
        self, cluster: BackupAdmin, options: RestoreOptions, result: RestoreProgress, find_ids: FindSchemaIds
    ) -> None:
        self._cluster = cluster
        self._options = options
        self._result = result
        self._find_ids = find_ids
        self._saved = self._present = MetadataEntries()
        self._history = ClusterHistory.NEW
        self._targets: Sequence[TopicToRestore] = ()
        self._other_topics: list[TopicDescription] = []
        self._gets_rights = self._has_foreign_topics = False
        self._planned: dict[StateKind, Sequence[MetadataCommand]] = {}
        self._reserves_ids = False
        self._kept: set[str] = set()

    async def load(
        self,
        entries: Sequence[bytes],
        saved_topics: Collection[TopicBackup],
        targets: Sequence[TopicToRestore],
        topics: Iterable[TopicDescription],
    ) -> None:
        """Take the backup's contents and the cluster's topics, and read the cluster's entries if they matter."""
        try:
            self._saved = MetadataEntries(entries)
        except DecodeError as error:
            raise BackupError(f"the backup's users, ACLs, limits and schemas cannot be read: {error}") from error
        is_renaming = any(topic.name != name for topic, name in targets)
        matters = entries if self._options.with_metadata else self._saved.last_schema_id or denials(self._saved)
        if not (matters or is_renaming):
            return
        answer = await self._cluster.latest_metadata()
        self._present = MetadataEntries(answer.entries)
        names = {name for _, name in targets}
        self._targets, self._other_topics = targets, [topic for topic in topics if topic.name not in names]
        self._history = history_of(self._saved, saved_topics, self._present, self._other_topics, answer)
        self._has_foreign_topics = has_foreign_topics(saved_topics, self._other_topics)
        self._gets_rights = self._history is ClusterHistory.NEW or self._options.forces_access

    async def plan(self, kind: StateKind) -> list[str]:
        """Validate without changing anything, and return the names of what `write` will add."""
        if kind is SCHEMAS:
            commands = await self._plan_schemas()
        elif not self._options.with_metadata:
            commands = []
        elif kind is PRODUCER_IDS:
            commands = counter_commands(self._saved, self._present, marks=self._gets_rights)
        elif self._gets_rights:
            commands = self._saved.commands[kind]
        else:
            commands = self._denials_of_targets() if kind is ACLS else []
            self._leave_out(kind, kind.name, self._saved.commands[kind], commands)
        if kind is ACLS:
            commands = [*commands, *self._lacking_denials(commands)]
        self._planned[kind] = commands
        await self._send(kind, validate_only=True)
        return added_names(commands, self._present.commands[kind])

    async def write(self, kind: StateKind) -> None:
        """Add what was planned."""
        await self._send(kind, validate_only=False)
        if kind is SCHEMAS and self._reserves_ids:
            await self._cluster.import_schemas(ImportSchemasRequest(last_id=self._saved.last_schema_id))

    async def _send(self, kind: StateKind, *, validate_only: bool) -> None:
        entries = [command.SerializeToString() for command in self._planned.get(kind, ())]
        self._note_kept(await self._cluster.restore_metadata(entries, validate_only=validate_only))

    def _leave_out(
        self, kind: StateKind, what: str, saved: Iterable[MetadataCommand], planned: Iterable[MetadataCommand] = ()
    ) -> None:
        """Name what the cluster will lack of `saved`."""
        if names := added_names(saved, [*self._present.commands[kind], *planned]):
            self._result.left_out[kind.key] = names
            text = f"these {what} may have been deleted on purpose, and are left out: {some(names)}"
            self._result.notes.append(f"{text}. --metadata --skip-existing adds them")

    def _note_kept(self, kept: Sequence[str]) -> None:
        self._result.notes += [f"{what}: exists, and stays as it is" for what in kept if what not in self._kept]
        self._kept.update(kept)

    # ---- ACLs that deny, or allow too much

    def _denials_of_targets(self) -> list[MetadataCommand]:
        """Return those that protect a restored topic, and lock nobody out of another one."""
        return [
            MetadataCommand(alter_acls=AlterAcls(add=[acl]))
            for acl in denials(self._saved)
            if any(covers(acl, name) for _, name in self._targets)
            and not any(covers(acl, topic.name) for topic in self._other_topics)
        ]

    def _lacking_denials(self, planned: Iterable[MetadataCommand]) -> list[MetadataCommand]:
        """Return those with which each restored topic denies all that its source did, or does in this cluster."""
        present = added_acls(self._present.commands[ACLS])
        before = [acl for acl in (*added_acls(self._saved.commands[ACLS]), *present) if acl.denies]
        after = [acl for acl in (*present, *added_acls(planned)) if acl.denies]
        lacking = lacking_denials(before, after, ((topic.name, name) for topic, name in self._targets))
        self._result.notes += [kept_note(acl) for acl in lacking]
        return [*map(acl_command, lacking)]

    # ---- schemas

    async def _plan_schemas(self) -> list[MetadataCommand]:
        saved, present, options, planner = self._saved, self._present, self._options, self._schema_planner()
        plan = planner.plan(None) if options.with_metadata else SchemaAdditions()
        if plan.conflicts:
            text = f"this cluster cannot take the schemas: {some(plan.conflicts)}. Nothing was changed. {_ADVICE}"
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"{text}. Or choose topics with --topics")
        self._note_kept(plan.kept)
        taken, absent = taken_ids(saved, present), saved.schemas.keys() - present.schemas.keys() - plan.ids
        # The whole registry brings its last id along, unless that is the id of an absent schema.
        has_last_id = options.with_metadata and saved.last_schema_id not in absent
        last_id = max(present.last_schema_id, saved.last_schema_id * has_last_id, *plan.ids)
        if not options.ignores_schema_ids and (taken or absent or last_id < saved.last_schema_id):
            used = await self._find_ids(saved, taken | absent)
            self._refuse(used, taken, "is another schema here")
            plan = await self._plan_for_records(planner, used, absent & used.keys(), last_id)
        if options.with_metadata and (left_out := [str(one) for one in sorted(absent - plan.ids)]):
            self._result.notes.append(f"the schemas with these ids are left out: {some(left_out)}")
        if self._gets_rights:
            return plan.commands
        self._leave_out(SCHEMAS, "rules for schemas", (one for one in plan.commands if _is_rule(one)))
        return [one for one in plan.commands if not _is_rule(one)]

    def _schema_planner(self) -> SchemaPlanner:
        saved, present, options = self._saved, self._present, self._options
        given_out = {one for one in saved.schemas if one <= present.last_schema_id}
        vacant = given_out - present.schemas.keys()
        if self._gets_rights:
            returning = {subject for subject, _ in saved.versions}
        else:
            names = [name for _, name in self._targets] if options.with_metadata else []
            returning = {f"{name}-{part}" for name in names for part in ("key", "value")}
        deleted = deleted_versions(
            saved, present, vacant if self._history is ClusterHistory.NEW else given_out, returning
        )
        may_differ = self._other_topics and (self._history is not ClusterHistory.SOURCE or self._has_foreign_topics)
        is_forced = options.forces_access and options.ignores_schema_ids
        return SchemaPlanner(saved, present, vacant if may_differ and not is_forced else (), deleted)

    async def _plan_for_records(
        self, planner: SchemaPlanner, used: Mapping[int, str], needed: set[int], last_id: int
    ) -> SchemaAdditions:
        """Plan again, for records that need these schemas. Ids above `last_id` are not given out yet."""
        options, free = self._options, {one for one in used if one > last_id}
        wanted = needed if options.with_metadata or options.with_needed_schemas else needed & free
        if options.with_metadata:
            plan = planner.plan(None, wanted)
        elif (wanted or free) and await self._can_add_schemas():
            # An id that is reserved without its schema could not be told from one that the cluster has used.
            reserved = {one for one in self._saved.schemas if free and one > last_id}
            plan = planner.plan(self._subjects_for(wanted), wanted | reserved)
        else:
            self._refuse(used, free, "would be given to another schema", "Restore the schemas too, with --metadata")
            plan, wanted = SchemaAdditions(), set()
        # A cluster that has deleted the schema itself can still get a copy of a topic.
        required = wanted if options.with_metadata or self._history is ClusterHistory.NEW else wanted & free
        self._refuse(used, required.intersection(planner.barred_ids), "may be another schema in this cluster's records")
        self._refuse(used, required - plan.ids, "conflicts with a version here")
        self._reserves_ids = bool(free)
        for one in sorted(needed - plan.ids):
            self._result.notes.append(f"topic {used[one]} has records with schema {one}, which is not restored")
            self._result.lacks_wanted |= options.with_metadata or options.with_needed_schemas
        return plan

    def _subjects_for(self, needed: Collection[int]) -> set[str]:
        """Return the subjects that come with some topics. A registry with nothing of its own gets them all."""
        saved, present = self._saved, self._present
        if not self._options.with_needed_schemas:
            return set()
        if all(is_same_schema(saved, one, present, one) for one in present.schemas):
            return {subject for subject, _ in saved.versions}
        subjects = {subject for (subject, _), one in saved.versions.items() if one in needed}
        return subjects - {subject for subject, _ in present.versions}

    async def _can_add_schemas(self) -> bool:
        """Return False if a mirror's source gives out the cluster's ids."""
        return not (await self._cluster.import_schemas(ImportSchemasRequest(validate_only=True))).locked

    @staticmethod
    def _refuse(used: Mapping[int, str], ids: set[int], problem: str, advice: str = _ADVICE) -> None:
        if cases := [f"schema id {one} of topic {used[one]} {problem}" for one in sorted(ids & used.keys())]:
            text = f"{RECORDS.conflict}: {some(cases)}. Nothing was changed. {advice}"
            raise BackupError(f"{text}. If no reader looks these ids up in this cluster, use --ignore-schema-ids")


def _is_rule(command: MetadataCommand) -> bool:
    return command.HasField("configure_schemas")
