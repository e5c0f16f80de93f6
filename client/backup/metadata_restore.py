"""Restores the schemas, quotas, ACLs, users and the count of producer ids of a backup.

A schema id in a restored record never comes to mean another schema. The records are read for their ids only if the two
registries would differ after the restore.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import TypeAlias

from google.protobuf.message import DecodeError

from penstock.client.admin.descriptions import TopicDescription
from penstock.client.backup.cluster import BackupAdmin
from penstock.client.backup.errors import BackupError, some
from penstock.client.backup.metadata_plan import (
    MetadataEntries,
    SchemaAdditions,
    added_names,
    counter_commands,
    plan_schemas,
    taken_ids,
)
from penstock.client.backup.restore_options import RestoreOptions, RestoreProgress
from penstock.client.backup.state_kinds import PRODUCER_IDS, RECORDS, SCHEMAS, StateKind
from penstock.client.errors import InvalidRequestError
from penstock.client.network.failures import UnknownCallError
from penstock.internal.v1.metadata_pb2 import MetadataCommand
from penstock.protocol.reasons import Reason
from penstock.v1.schema_service_pb2 import ImportSchemasRequest

FindSchemaIds: TypeAlias = Callable[[MetadataEntries, Collection[int]], Awaitable[Mapping[int, str]]]
"""Reads the records to be restored. Returns the ids that SchemaIdFinder finds, each with a topic that has it."""

_MAKE_ROOM = (
    "Restore into a cluster without schemas, or remove those in the way with `penstock schema delete`, then again with "
    "`--permanent`"
)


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
        self._is_in_use = False
        self._planned: dict[StateKind, Sequence[MetadataCommand]] = {}
        self._reserves_ids = False
        self._kept: set[str] = set()

    async def load(self, entries: Sequence[bytes], topics: Iterable[TopicDescription]) -> None:
        """Take the backup's entries and the cluster's topics, and read the cluster's entries if they matter."""
        try:
            self._saved = MetadataEntries(entries)
        except DecodeError as error:
            raise BackupError(f"the backup's users, ACLs, limits and schemas cannot be read: {error}") from error
        if not (entries if self._options.with_metadata else self._saved.last_schema_id):
            return
        answer = await self._cluster.latest_metadata()
        self._present = MetadataEntries(answer.entries)
        if answer.HasField("has_deleted_topics"):
            has_past = answer.has_deleted_topics
        else:  # An interrupted restore does not count, because it raises the count after it has added the users.
            has_past = self._present.producer_ids >= self._saved.producer_ids > 0
        self._is_in_use = has_past or any(not topic.config.restoring for topic in topics)

    async def plan(self, kind: StateKind) -> list[str]:
        """Validate without changing anything, and return the names of what `write` will add."""
        if kind is SCHEMAS:
            commands = await self._plan_schemas()
        elif not self._options.with_metadata:
            commands = []
        elif kind is PRODUCER_IDS:
            commands = counter_commands(self._saved, self._present)
        else:
            commands = self._saved.commands[kind]
        names = added_names(commands, self._present.commands[kind])
        if kind.is_access and self._is_in_use and not self._options.forces_access:
            if names:
                self._result.left_out[kind.key] = names
                text = f"the cluster is in use, so these {kind.name} of the backup are left out: {some(names)}"
                self._result.notes.append(f"{text}. --metadata --skip-existing adds them")
            return []
        self._planned[kind] = commands
        await self._send(kind, validate_only=True)
        return names

    async def write(self, kind: StateKind) -> None:
        """Add what was planned."""
        if kind is SCHEMAS and self._reserves_ids:
            await self._cluster.import_schemas(ImportSchemasRequest(last_id=self._saved.last_schema_id))
        await self._send(kind, validate_only=False)

    async def _send(self, kind: StateKind, *, validate_only: bool) -> None:
        entries = [command.SerializeToString() for command in self._planned.get(kind, ())]
        self._note_kept(await self._cluster.restore_metadata(entries, validate_only=validate_only))

    def _note_kept(self, kept: Sequence[str]) -> None:
        self._result.notes += [f"{what}: exists, and stays as it is" for what in kept if what not in self._kept]
        self._kept.update(kept)

    # ---- schemas

    async def _plan_schemas(self) -> list[MetadataCommand]:
        saved, present, options = self._saved, self._present, self._options
        plan = plan_schemas(saved, present) if options.with_metadata else SchemaAdditions()
        if plan.conflicts:
            text = f"this cluster cannot take the schemas: {some(plan.conflicts)}. Nothing was changed. {_MAKE_ROOM}"
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"{text}. Or choose topics with --topics")
        self._note_kept(plan.kept)
        taken, absent = taken_ids(saved, present), saved.schemas.keys() - present.schemas.keys() - plan.ids
        # The whole registry brings its last id along, unless that is the id of an absent schema.
        has_last_id = options.with_metadata and saved.last_schema_id not in absent
        last_id = max(present.last_schema_id, saved.last_schema_id * has_last_id, *plan.ids)
        if options.ignores_schema_ids or not (taken or absent or last_id < saved.last_schema_id):
            return plan.commands
        used = await self._find_ids(saved, taken | absent)
        self._refuse(used, taken, "is another schema here", _MAKE_ROOM)
        needed, free = absent & used.keys(), {one for one in used if one > last_id}
        if options.with_metadata:
            self._refuse(used, needed, "has another id here", _MAKE_ROOM)
        elif options.with_needed_schemas and (needed or free) and await self._can_add_schemas():
            plan = plan_schemas(saved, present, needed)
            self._refuse(used, (needed & free) - plan.ids, "conflicts with a version here", _MAKE_ROOM)
        else:
            self._refuse(used, free, "would be given to another schema", "Restore the schemas too, with --metadata")
        self._reserves_ids = bool(free)
        for one in sorted(needed - plan.ids):
            self._result.notes.append(f"topic {used[one]} has records with schema {one}, which is not restored")
        return plan.commands

    async def _can_add_schemas(self) -> bool:
        """Return False if a mirror's source gives out the cluster's ids, or the nodes are too old to reserve any."""
        try:
            return not (await self._cluster.import_schemas(ImportSchemasRequest(validate_only=True))).locked
        except UnknownCallError:
            return False

    @staticmethod
    def _refuse(used: Mapping[int, str], ids: set[int], problem: str, advice: str) -> None:
        if cases := [f"schema id {one} of topic {used[one]} {problem}" for one in sorted(ids & used.keys())]:
            text = f"{RECORDS.conflict}: {some(cases)}. Nothing was changed. {advice}"
            raise BackupError(f"{text}. If no reader looks these ids up in this cluster, use --ignore-schema-ids")
