"""Builds the metadata commands that recreate this cluster's users, ACLs, quotas and schemas in another one. Pure.

Backups store these commands, which is safe because a command never changes its meaning. Topics, groups and nodes are
not included. What the other cluster has already stays as it is: `fitted` leaves that out. A registry's or a
subject's "rules" are its compatibility level and its mode.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from hashlib import sha256
from itertools import islice
from typing import Any, NamedTuple

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.compression import compress
from penstock.protocol.prefix_quotas import overlapping_prefix
from penstock.raft.metadata.access import UserInfo, acl_record
from penstock.raft.metadata.apply_cluster import MAX_BLOCK
from penstock.raft.metadata.command import SUPPORTED_LEVEL, encode
from penstock.raft.metadata.history import clusters_of, with_origins
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.quotas import entity_of, entity_record, order_of
from penstock.raft.metadata.schemas import SchemaRegistryImage, SubjectInfo, SubjectVersionInfo
from penstock.raft.metadata.state import apply
from penstock.v1.record_pb2 import COMPRESSION_ZSTD

ACLS_IN_COMMAND = 200
"""The number of ACLs in one command. Their names have at most 1,000 characters, so they fit."""
RESERVED = "__reserved"
"""A subject that exists only for a moment, so that the id of a schema that was deleted for good is not used again."""


class FilteredRestoreCommand(NamedTuple):
    """A backup's command less what the cluster already has. `kept` names the entries that exist with other content."""

    command: pb.MetadataCommand | None
    kept: tuple[str, ...] = ()


def commands_of(image: MetadataImage) -> Iterator[pb.MetadataCommand]:
    """Yield the commands in the order in which they must be applied."""
    # Clients may go on with producer ids of this cluster. The other one must not give them to new producers.
    used = image.next_producer_id
    block = pb.AllocateProducerIds(count=min(MAX_BLOCK, used), at_least=used, origins=clusters_of(image))
    if block.ListFields():
        yield pb.MetadataCommand(allocate_producer_ids=block)
    yield from _schema_commands(image.schemas)
    for entity in sorted(image.quotas, key=order_of):
        values = [pb.QuotaValueRecord(key=key, value=value) for key, value in sorted(image.quotas[entity].items())]
        change = pb.QuotaChange(entity=entity_record(entity), put=values)
        yield pb.MetadataCommand(alter_quotas=pb.AlterQuotas(changes=[change]))
    for prefix in sorted(image.prefix_quotas):
        quota = pb.AlterPrefixQuota(prefix=prefix, put=image.prefix_quotas[prefix].limits)
        yield pb.MetadataCommand(alter_quotas=pb.AlterQuotas(prefix_quota=quota))
    for acls in _portions(map(acl_record, sorted(image.access.acls)), ACLS_IN_COMMAND):
        yield pb.MetadataCommand(alter_acls=pb.AlterAcls(add=acls))
    for _, user in sorted(image.access.users.items()):
        yield pb.MetadataCommand(alter_users=pb.AlterUsers(changes=[_user_change(user)]))


def _portions[T](items: Iterable[T], size: int) -> Iterator[list[T]]:
    left = iter(items)
    while portion := list(islice(left, size)):
        yield portion


def _user_change(user: UserInfo) -> pb.UserChange:
    return pb.UserChange(
        name=user.name,
        administrator=user.administrator,
        roles=pb.RoleNames(names=user.roles),
        put_scram=[pb.ScramRecord(**scram._asdict()) for _, scram in sorted(user.scram.items())],
        put_tokens=[pb.TokenRecord(**token._asdict()) for _, token in sorted(user.tokens.items())],
    )


# ---- schemas


def _schema_commands(registry: SchemaRegistryImage) -> Iterator[pb.MetadataCommand]:
    """Yield the registry's commands. Compatibility and mode come first: they restrict users, not these commands."""
    subjects = [registry.subjects[name] for name in sorted(registry.subjects)]
    rule_holders: list[tuple[str, SchemaRegistryImage | SubjectInfo]] = [
        ("", registry),
        *((one.name, one) for one in subjects),
    ]
    for name, rules in rule_holders:
        if rules.compatibility or rules.mode:
            rule = pb.ConfigureSchemas(subject=name, compatibility=rules.compatibility, mode=rules.mode)
            yield pb.MetadataCommand(configure_schemas=rule)
    yield from _version_commands(registry, subjects)
    last_id = registry.last_schema_id
    # The schema with the highest id was deleted. Use up that id with a placeholder, which is deleted again.
    if last_id not in registry.schemas and last_id:
        yield _registration(RESERVED, _placeholder(last_id), 1)
        for permanent in (False, True):
            yield _deletion(RESERVED, [SubjectVersionInfo(1, last_id)], permanent=permanent)


def _version_commands(registry: SchemaRegistryImage, subjects: Sequence[SubjectInfo]) -> Iterator[pb.MetadataCommand]:
    """Yield the versions' commands. A version cannot be deleted while a live one refers to it.

    So a deleted version is deleted after those that refer to it. If one of those stays live, the deletion comes before
    they are registered.
    """
    in_use = {
        (reference.subject, reference.version)
        for subject in subjects
        for version in subject.live
        for reference in registry.schemas[version.schema_id].references
    }
    deferred_deletions = []
    for subject, version in _ordered(registry, subjects):
        yield _registration(subject.name, registry.schemas[version.schema_id].stored, version.version)
        if version.deleted and (subject.name, version.version) in in_use:
            yield _deletion(subject.name, [version])
        elif version.deleted:
            deferred_deletions.append(_deletion(subject.name, [version]))
    yield from reversed(deferred_deletions)


def _registration(subject: str, schema: pb.StoredSchema, version: int) -> pb.MetadataCommand:
    command = pb.RegisterSchema(subject=subject, schema=schema, schema_id=schema.schema_id, version=version)
    return pb.MetadataCommand(register_schema=command)


def _deletion(subject: str, versions: Sequence[SubjectVersionInfo], *, permanent: bool = False) -> pb.MetadataCommand:
    numbers, ids = [version.version for version in versions], [version.schema_id for version in versions]
    command = pb.DeleteSchemas(subject=subject, versions=numbers, schema_ids=ids, permanent=permanent)
    return pb.MetadataCommand(delete_schemas=command)


def _placeholder(schema_id: int) -> pb.StoredSchema:
    text = b'"null"'
    return pb.StoredSchema(
        schema_id=schema_id,
        type=1,  # SCHEMA_TYPE_AVRO
        fingerprint=sha256(RESERVED.encode()).digest(),
        text=compress(text, COMPRESSION_ZSTD),
        text_bytes=len(text),
    )


def _ordered(
    registry: SchemaRegistryImage, subjects: Iterable[SubjectInfo]
) -> Iterator[tuple[SubjectInfo, SubjectVersionInfo]]:
    """Yield all versions, each after those to which its schema refers."""
    waiting = [(subject, version) for subject in subjects for version in subject.versions]
    done: set[tuple[str, int]] = set()
    while waiting:
        blocked = []
        for subject, version in waiting:
            references = registry.schemas[version.schema_id].references
            if all((reference.subject, reference.version) in done for reference in references):
                done.add((subject.name, version.version))
                yield subject, version
            else:
                blocked.append((subject, version))
        if len(blocked) == len(waiting):  # cannot happen: references are older than their schema
            yield from blocked
            return
        waiting = blocked


# ---- the other cluster


def fitted(command: pb.MetadataCommand, image: MetadataImage) -> FilteredRestoreCommand | None:
    """Return what is left of a command for the cluster with this image, or None if it is not from `commands_of`."""
    kind = command.WhichOneof("kind")
    fit = _FITS.get(kind) if kind else None
    return None if fit is None or kind is None else fit(command, getattr(command, kind), image)


def with_one_counter(commands: Sequence[pb.MetadataCommand], image: MetadataImage) -> list[pb.MetadataCommand]:
    """Replace the blocks of producer ids, which backups up to version 0.18 have, by one command with their effect."""
    count, others = 0, []
    for command in commands:
        if command.HasField("allocate_producer_ids") and not command.allocate_producer_ids.at_least:
            count += command.allocate_producer_ids.count
        else:
            others.append(command)
    counter = pb.AllocateProducerIds(at_least=image.next_producer_id + count)
    return [pb.MetadataCommand(allocate_producer_ids=counter), *others] if count else others


def refusals(commands: Iterable[pb.MetadataCommand], image: MetadataImage) -> Iterator[str]:
    """Apply the commands to a copy of the image. Yield for each why the cluster would refuse it, or else "".

    A missing reference is no refusal: in a dry run, an earlier request would have added it.
    """
    passing = {pb.REFUSAL_UNSPECIFIED, pb.REFUSAL_STALE, pb.REFUSAL_SCHEMA_IN_USE}
    image = replace(image, feature_level=SUPPORTED_LEVEL)
    for command in commands:
        fit, result = fitted(command, image), pb.MetadataResult()
        if fit is not None and fit.command is not None:
            image, result = apply(image, image.version + 1, encode(fit.command))
        yield "" if result.refusal in passing else result.detail


def _fit_counter(
    command: pb.MetadataCommand, body: pb.AllocateProducerIds, image: MetadataImage
) -> FilteredRestoreCommand:
    is_done = body.at_least <= image.next_producer_id and with_origins(image, body.origins) == image.origins
    return FilteredRestoreCommand(command if body.at_least and not is_done else None)


def _as_it_is(command: pb.MetadataCommand, body: object, image: MetadataImage) -> FilteredRestoreCommand:
    del body, image
    return FilteredRestoreCommand(command)


def _fit_users(command: pb.MetadataCommand, body: pb.AlterUsers, image: MetadataImage) -> FilteredRestoreCommand:
    del command
    users = image.access.users
    new = [change for change in body.changes if change.name not in users]
    conflicts = [one.name for one in body.changes if one.name in users and _user_change(users[one.name]) != one]
    filtered = pb.MetadataCommand(alter_users=pb.AlterUsers(changes=new)) if new else None
    return FilteredRestoreCommand(filtered, tuple(f"user {name}" for name in conflicts))


def _fit_quotas(command: pb.MetadataCommand, body: pb.AlterQuotas, image: MetadataImage) -> FilteredRestoreCommand:
    del command
    if body.HasField("prefix_quota"):
        return _fit_prefix_quota(body.prefix_quota, image)
    new, conflicts = [], []
    for change in body.changes:
        entity = entity_of(change.entity)
        existing = image.quotas.get(entity)
        if existing is None:
            new.append(change)
        elif dict(existing) != {value.key: value.value for value in change.put}:
            conflicts.append("limits of " + " ".join(name or "(default)" for name in entity if name is not None))
    return FilteredRestoreCommand(
        pb.MetadataCommand(alter_quotas=pb.AlterQuotas(changes=new)) if new else None, tuple(conflicts)
    )


def _fit_prefix_quota(quota: pb.AlterPrefixQuota, image: MetadataImage) -> FilteredRestoreCommand:
    prefix = quota.prefix
    if (existing := image.prefix_quotas.get(prefix)) is not None:
        is_same = existing.limits == dict(quota.put)
        return FilteredRestoreCommand(None, () if is_same else (f"quota of prefix {prefix!r}",))
    if other := overlapping_prefix(prefix, image.prefix_quotas):
        return FilteredRestoreCommand(None, (f"quota of prefix {other!r}, which keeps out the overlapping {prefix!r}",))
    return FilteredRestoreCommand(
        pb.MetadataCommand(alter_prefix_quota=pb.AlterPrefixQuota(prefix=prefix, put=quota.put))
    )


def _fit_rules(command: pb.MetadataCommand, body: pb.ConfigureSchemas, image: MetadataImage) -> FilteredRestoreCommand:
    registry = image.schemas
    existing = registry.subjects.get(body.subject) if body.subject else registry
    if existing is None or not (existing.compatibility or existing.mode):
        return FilteredRestoreCommand(command)
    same = (existing.compatibility, existing.mode) == (body.compatibility, body.mode)
    return FilteredRestoreCommand(None, () if same else (f"rules for schemas of {body.subject or 'all subjects'}",))


def _fit_schema(command: pb.MetadataCommand, body: pb.RegisterSchema, image: MetadataImage) -> FilteredRestoreCommand:
    """Base a schema command on the current state. `apply` refuses it if another schema has this id or version."""
    del command
    registry = image.schemas
    if body.subject == RESERVED and registry.last_schema_id >= body.schema_id:
        return FilteredRestoreCommand(None)
    subject = registry.subjects.get(body.subject)
    existing = subject.version(body.version) if subject is not None else None
    has_id = existing is not None and existing.schema_id == body.schema_id
    if has_id and registry.schemas[body.schema_id].fingerprint == body.schema.fingerprint:
        return FilteredRestoreCommand(None)
    current = pb.RegisterSchema()
    current.CopyFrom(body)
    current.subject_epoch = subject.subject_epoch if subject is not None else 0
    current.config_epoch = registry.config_epoch
    current.is_exempt_from_quota = bool(image.prefix_quotas)
    return FilteredRestoreCommand(pb.MetadataCommand(register_schema=current))


_FITS: dict[str, Callable[[pb.MetadataCommand, Any, MetadataImage], FilteredRestoreCommand]] = {
    "allocate_producer_ids": _fit_counter,
    "configure_schemas": _fit_rules,
    "register_schema": _fit_schema,
    "delete_schemas": _as_it_is,
    "alter_quotas": _fit_quotas,
    "alter_acls": _as_it_is,
    "alter_users": _fit_users,
}
