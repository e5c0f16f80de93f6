"""Plans which schemas of a backup are added to a cluster's registry, and in which form. Pure.

A schema is "archived" if it is added as a deleted version of the subject NAME.replaced, as mirrors do. Its records can
then be decoded, a program that registers it gets its id, and the subject NAME stays as it is.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from hashlib import sha256
from math import inf

from penstock.backup.plans.metadata_plan import (
    RESERVED,
    MetadataEntries,
    SubjectVersion,
    is_same_schema,
    version_name,
)
from penstock.backup.plans.state_kinds import SCHEMAS
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.compression import compress
from penstock.protocol.limits import MAX_SUBJECT_NAME
from penstock.v1.record_pb2 import COMPRESSION_ZSTD
from penstock.v1.schema_service_pb2 import SCHEMA_TYPE_AVRO

_ARCHIVE = ".replaced"


@dataclass(slots=True)
class SchemaAdditions:
    """The schemas that a restore adds, and those that it cannot add."""

    commands: list[pb.MetadataCommand] = field(default_factory=list)
    ids: set[int] = field(default_factory=set)
    """The ids of the versions that the commands add."""
    kept: list[str] = field(default_factory=list)
    """The versions that the cluster has with the same schema under another id."""
    conflicts: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class SchemaPlanner:
    """The two registries, and what no restore may change in the cluster's."""

    saved: MetadataEntries
    present: MetadataEntries
    barred_ids: Collection[int]
    """These ids get no schema, because the cluster's records may have them with another meaning."""
    deleted: Collection[SubjectVersion]
    """These versions do not become live again."""

    def plan(self, subjects: Collection[str] | None, ids: Collection[int] = ()) -> SchemaAdditions:
        """Plan to add these subjects, or with None the whole registry, and to archive what is then missing of `ids`."""
        saved, present, plan = self.saved, self.present, SchemaAdditions()
        chosen = {one for one in saved.versions if (subjects is None or one[0] in subjects) and one not in self.deleted}
        chosen |= self._referred_to([*ids, *(saved.versions[one] for one in chosen)])
        versions, undone = dict(present.versions), list[pb.MetadataCommand]()
        for command in _in_order_of_ids(saved):
            version, deletion = command.register_schema, command.delete_schemas
            place, schema_id = (version.subject, version.version), version.schema_id
            if place not in saved.versions:
                added = (versions.get((deletion.subject, one)) in plan.ids for one in deletion.versions)
                if any(added) or (subjects is None and not self._deletes_nothing(deletion, versions)):
                    plan.commands.append(command)
                continue
            if place in chosen and is_same_schema(saved, schema_id, present, versions.get(place, 0)):
                plan.kept += [version_name(version)] if versions[place] != schema_id else []
            elif place in chosen and (obstacle := self._obstacle(version, versions)):
                plan.conflicts.append(f"{version_name(version)}: {obstacle}")
            elif place in chosen and schema_id not in self.barred_ids:
                versions[place] = schema_id
                plan.ids.add(schema_id)
                plan.commands.append(command)
                undone += [_deletion(version)] if place in self.deleted else []
            if schema_id in ids and schema_id not in plan.ids:
                self._archive(version, versions, plan)
        plan.commands += reversed(undone)
        return plan

    def _deletes_nothing(self, deletion: pb.DeleteSchemas, versions: dict[SubjectVersion, int]) -> bool:
        places = {(deletion.subject, one) for one in deletion.versions} & self.saved.versions.keys()
        return bool(places) and all(versions.get(one) != self.saved.versions[one] for one in places)

    def _archive(self, version: pb.RegisterSchema, versions: dict[SubjectVersion, int], plan: SchemaAdditions) -> None:
        subject, schema_id = archive_of(version.subject), version.schema_id
        archived = pb.RegisterSchema(subject=subject, schema=version.schema, schema_id=schema_id, version=schema_id)
        if schema_id not in self.barred_ids and not self._obstacle(archived, versions):
            plan.ids.add(schema_id)
            plan.commands += [pb.MetadataCommand(register_schema=archived), _deletion(archived)]

    def _obstacle(self, version: pb.RegisterSchema, versions: dict[SubjectVersion, int]) -> str:
        known_id = self.present.schema_ids.get(version.schema.fingerprint)
        if known_id not in {None, version.schema_id}:
            return f"the schema has id {known_id} here"
        if known_id is None and version.schema_id in self.present.schemas:
            return f"another schema has id {version.schema_id}"
        if (version.subject, version.version) in versions:
            return "another schema has this version"
        for one in version.schema.references:
            place = one.subject, one.version
            is_same = place not in self.present.versions or is_same_schema(
                self.saved, one.schema_id, self.present, one.schema_id
            )
            if versions.get(place) != one.schema_id or not is_same:
                return "it refers to a version that differs here"
        return ""

    def _referred_to(self, ids: Iterable[int]) -> set[SubjectVersion]:
        """Return the versions that these schemas need. Earlier ones come along, so that each keeps its number."""
        found, waiting = set[SubjectVersion](), list(ids)
        while waiting:
            for one in self.saved.schemas[waiting.pop()].references:
                if (target := (one.subject, one.version)) not in found:
                    earlier = (at for at in self.saved.versions if at[0] == one.subject and at <= target)
                    new = {at for at in earlier if at == target or at not in self.deleted} - found
                    found |= new
                    waiting += [self.saved.versions[at] for at in new]
        return found


def later_schemas(saved: MetadataEntries, later: MetadataEntries) -> list[pb.MetadataCommand]:
    """Return the commands that add to `saved` what the same registry has registered since. They take nothing away."""
    ids = {one for one in later.schemas if one > saved.last_schema_id}
    subjects = {subject for (subject, _), one in later.versions.items() if one in ids}
    return SchemaPlanner(later, saved, (), ()).plan(subjects, ids).commands


def reservation(last_id: int) -> list[pb.MetadataCommand]:
    """Return the commands that use up the ids up to this one, in the form that ReadMetadata gives them."""
    text, fingerprint = b'"null"', sha256(RESERVED.encode()).digest()
    schema = pb.StoredSchema(schema_id=last_id, type=SCHEMA_TYPE_AVRO, fingerprint=fingerprint, text_bytes=len(text))
    schema.text = compress(text, COMPRESSION_ZSTD)
    version = pb.RegisterSchema(subject=RESERVED, schema=schema, schema_id=last_id, version=1)
    return [pb.MetadataCommand(register_schema=version), _deletion(version), _deletion(version, permanent=True)]


def archive_of(subject: str) -> str:
    """Return the subject in which a subject's schemas are archived."""
    return subject[: MAX_SUBJECT_NAME - len(_ARCHIVE)] + _ARCHIVE


def deleted_versions(
    saved: MetadataEntries, present: MetadataEntries, ids: Collection[int], returning: Collection[str]
) -> set[SubjectVersion]:
    """Return the versions with these ids that the cluster lacks.

    Those of the `returning` subjects count only if they could become the latest version of a subject that exists.
    """
    latest = {subject: 0 for subject, _ in present.versions} | dict(sorted(present.live_versions))
    lacking = (place for place, one in saved.versions.items() if one in ids and present.versions.get(place) != one)
    return {(name, number) for name, number in lacking if name not in returning or number > latest.get(name, inf)}


def _deletion(version: pb.RegisterSchema, *, permanent: bool = False) -> pb.MetadataCommand:
    deletion = pb.DeleteSchemas(subject=version.subject, versions=[version.version], schema_ids=[version.schema_id])
    deletion.permanent = permanent
    return pb.MetadataCommand(delete_schemas=deletion)


def _in_order_of_ids(saved: MetadataEntries) -> list[pb.MetadataCommand]:
    """Sort the commands, so that an interrupted restore has skipped no id. Such an id would count as given out."""
    ranks, ranked, last = dict[SubjectVersion, int](), list[tuple[float, pb.MetadataCommand]](), ("", 0)
    for command in saved.commands[SCHEMAS]:
        version, deletion = command.register_schema, command.delete_schemas
        if command.HasField("register_schema"):
            last = version.subject, version.version
            needed = [ranks.get((one.subject, one.version), 0) for one in version.schema.references]
            ranks[last] = max([version.schema_id, *needed])
            ranked.append((ranks[last], command))
        elif command.HasField("delete_schemas"):  # one that directly follows its version must precede the referrers
            ranked.append((ranks[last] if (deletion.subject, *deletion.versions) == last else inf, command))
        else:
            ranked.append((0, command))
    return [command for _, command in sorted(ranked, key=lambda one: one[0])]
