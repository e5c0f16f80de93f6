"""Compares the users, ACLs, quotas and schemas of a backup with those of the cluster that it is restored into. Pure.

Both are given as the entries of ReadMetadata, which are metadata commands. `saved` is the backup's side, and `present`
the cluster's.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from penstock.backup.plans.acl_text import acl_text
from penstock.backup.plans.state_kinds import (
    ACLS,
    PREFIX_QUOTAS,
    PRODUCER_IDS,
    QUOTAS,
    SCHEMAS,
    USERS,
    StateKind,
)
from penstock.client.admin.access import Acl, acl_message, acl_of
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.lineage import UNKNOWN_ORIGIN
from penstock.protocol.prefix_quotas import overlapping_prefix
from penstock.v1 import access_service_pb2

type SubjectVersion = tuple[str, int]
RESERVED = "__reserved"
"""The subject of the placeholder with which the entries use up the ids of schemas that were deleted for good."""
_KINDS = {"allocate_producer_ids": PRODUCER_IDS, "alter_quotas": QUOTAS, "alter_acls": ACLS, "alter_users": USERS}


def _kind_of(command: pb.MetadataCommand) -> StateKind:
    """An entry that this version does not know goes with the schemas to the node, which judges it."""
    if command.alter_quotas.HasField("prefix_quota"):
        return PREFIX_QUOTAS
    return _KINDS.get(command.WhichOneof("kind") or "", SCHEMAS)


class MetadataEntries:
    """The entries of a backup or of a cluster, by kind. Raises DecodeError."""

    def __init__(self, entries: Iterable[bytes] = ()) -> None:
        self.commands = defaultdict[StateKind, list[pb.MetadataCommand]](list)
        for command in map(pb.MetadataCommand.FromString, entries):
            self.commands[_kind_of(command)].append(command)
        blocks = [one.allocate_producer_ids for one in self.commands[PRODUCER_IDS]]
        self.producer_ids = sum(one.at_least or one.count for one in blocks)
        self.clusters = [uuid for one in blocks for uuid in one.origins]
        """The UUID of the entries' cluster, and then its origins. Backups up to version 0.18 name none."""
        registered = [one.register_schema for one in self.commands[SCHEMAS] if one.HasField("register_schema")]
        self.last_schema_id = max((one.schema_id for one in registered), default=0)
        self.schemas = {one.schema_id: one.schema for one in registered if one.subject != RESERVED}
        self.versions = {(one.subject, one.version): one.schema_id for one in registered if one.subject != RESERVED}
        self.schema_ids = {schema.fingerprint: schema_id for schema_id, schema in self.schemas.items()}
        deletions = (one.delete_schemas for one in self.commands[SCHEMAS])
        self.live_versions = self.versions.keys() - {(one.subject, at) for one in deletions for at in one.versions}


def counter_commands(saved: MetadataEntries, present: MetadataEntries, *, marks: bool) -> list[pb.MetadataCommand]:
    """Return the command that raises the cluster's count of producer ids to the backup's, if it is lower.

    The command also makes the backup's clusters origins of this one. With `marks`, it is returned for that alone.
    """
    is_marked = set(saved.clusters or [UNKNOWN_ORIGIN]) <= set(present.clusters)
    if saved.producer_ids <= present.producer_ids and (is_marked or not marks):
        return []
    block = pb.AllocateProducerIds(at_least=max(saved.producer_ids, 1), origins=saved.clusters)
    return [pb.MetadataCommand(allocate_producer_ids=block)]


def denials(entries: MetadataEntries) -> list[pb.AclRecord]:
    """Return the ACLs that deny something on topics."""
    acls = (one for command in entries.commands[ACLS] for one in command.alter_acls.add)
    return [one for one in acls if one.denies and one.resource_type == access_service_pb2.RESOURCE_TYPE_TOPIC]


def covers(acl: pb.AclRecord, name: str) -> bool:
    """Return whether an ACL applies to the resource with this name."""
    return name.startswith(acl.resource_name) if acl.prefixed else acl.resource_name in {name, "*"}


def acl_name(record: pb.AclRecord) -> str:
    """Return the name of an ACL in reports."""
    return acl_text(_acl(record))


def added_acls(commands: Iterable[pb.MetadataCommand]) -> list[Acl]:
    """Return the ACLs that these commands add."""
    return [_acl(record) for command in commands for record in command.alter_acls.add]


def acl_command(acl: Acl) -> pb.MetadataCommand:
    """Return the command that adds an ACL."""
    record = pb.AclRecord(**{one.name: value for one, value in acl_message(acl).ListFields()})
    return pb.MetadataCommand(alter_acls=pb.AlterAcls(add=[record]))


def _acl(record: pb.AclRecord) -> Acl:
    return acl_of(access_service_pb2.Acl(**{one.name: value for one, value in record.ListFields()}))


def added_names(commands: Iterable[pb.MetadataCommand], present: Iterable[pb.MetadataCommand]) -> list[str]:
    """Return the names of what the commands would add to a cluster."""
    present = list(present)
    known = {name for command in present for name in _names(command)}
    prefixes = [prefix for command in present if (prefix := _prefix(command))]
    fitting = (one for one in commands if not (_prefix(one) and overlapping_prefix(_prefix(one), prefixes)))
    return [name for command in fitting for name in _names(command) if name not in known]


def _prefix(command: pb.MetadataCommand) -> str:
    return command.alter_quotas.prefix_quota.prefix


def _names(command: pb.MetadataCommand) -> Iterator[str]:
    yield from (change.name for change in command.alter_users.changes)
    yield from map(acl_name, command.alter_acls.add)
    for change in command.alter_quotas.changes:
        yield " ".join(f"{one.name} {repr(name) if name else '(default)'}" for one, name in change.entity.ListFields())
    if prefix := _prefix(command):
        yield prefix
    if command.allocate_producer_ids.at_least:
        yield f"{command.allocate_producer_ids.at_least:,} count as used"
    if command.HasField("configure_schemas"):
        subject = command.configure_schemas.subject
        yield f"the rules of subject {subject!r}" if subject else "the rules of all subjects"
    if command.HasField("register_schema") and command.register_schema.subject != RESERVED:
        yield version_name(command.register_schema)
    if (deletion := command.delete_schemas).subject != RESERVED:
        yield from (f"the deletion of version {one} of subject {deletion.subject!r}" for one in deletion.versions)


def version_name(version: pb.RegisterSchema) -> str:
    """Return the name of a version in reports."""
    return f"version {version.version} of subject {version.subject!r} (schema {version.schema_id})"


# ---- schemas


def is_same_schema(saved: MetadataEntries, saved_id: int, present: MetadataEntries, present_id: int) -> bool:
    """Return whether both schemas exist and are equal, and so are all that they refer to."""
    seen, waiting = {(saved_id, present_id)}, [(saved_id, present_id)]
    while waiting:
        ids = waiting.pop()
        old, new = saved.schemas.get(ids[0]), present.schemas.get(ids[1])
        if old is None or new is None or not _has_same_text(old, new):
            return False
        targets = {one.name: one.schema_id for one in new.references}
        pairs = {(one.schema_id, targets.get(one.name, 0)) for one in old.references} - seen
        seen |= pairs
        waiting += pairs
    return True


def _has_same_text(old: pb.StoredSchema, new: pb.StoredSchema) -> bool:
    """A mirror may give a schema another fingerprint, so the texts count too."""
    hashes = {old.fingerprint, old.normalized} & {new.fingerprint, new.normalized}
    return any(hashes) or (old.type, old.text) == (new.type, new.text)


def taken_ids(saved: MetadataEntries, present: MetadataEntries) -> set[int]:
    """Return the ids that the backup's registry had given out, and that name another schema in the cluster."""
    given_out = (one for one in present.schemas if one <= saved.last_schema_id)
    return {one for one in given_out if not is_same_schema(saved, one, present, one)}
