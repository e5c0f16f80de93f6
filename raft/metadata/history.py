"""Records why a cluster may lack users, ACLs, quotas or schema rules ("rights") of a backup on purpose. Pure.

It has removed some itself, or one of its "origins" may have: those are the clusters whose metadata was restored here,
their own origins, and the sources of mirrors. Invariant: neither fact is ever taken back. Restores read them (ADR 33).
"""

from collections.abc import Iterable
from dataclasses import replace

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.lineage import UNKNOWN_ORIGIN
from penstock.raft import cluster_uuid
from penstock.raft.metadata.command import HISTORY_LEVEL
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.schemas import SchemaRegistryImage

MAX_ORIGINS = 64
"""Above this number, UNKNOWN_ORIGIN stands for the further ones."""


def record_history(before: MetadataImage, draft: MetadataImageBuilder, command: pb.MetadataCommand) -> None:
    """Note what a command means for later restores. `draft` has its effect on the image `before`."""
    if draft.feature_level < HISTORY_LEVEL:
        return
    if command.HasField("genesis"):
        draft.has_removed_rights = False
    elif command.create_topic.config.mirror:  # a mirror does not tell the UUID of its source
        draft.origins |= {UNKNOWN_ORIGIN}
    elif command.allocate_producer_ids.at_least:
        draft.origins = with_origins(before, command.allocate_producer_ids.origins)
    elif draft.has_removed_rights is False and _removes_rights(before, draft, command):
        draft.has_removed_rights = True


def clusters_of(image: MetadataImage) -> list[str]:
    """Return what a backup names: the cluster's UUID, and then its origins. An unknown past may have had any origin."""
    origins = image.origins | {UNKNOWN_ORIGIN} if image.has_removed_rights is None else image.origins
    return [image.cluster_uuid, *sorted(origins)] if image.cluster_uuid else []


def with_origins(image: MetadataImage, restored: Iterable[str]) -> frozenset[str]:
    """Return a cluster's origins after the restore of a backup that names these clusters."""
    named = {one if len(one) <= cluster_uuid.MAX_LENGTH else UNKNOWN_ORIGIN for one in restored} or {UNKNOWN_ORIGIN}
    origins = image.origins | (named - {image.cluster_uuid})
    return origins if len(origins) <= MAX_ORIGINS else image.origins | {UNKNOWN_ORIGIN}


def origins_after_recovery(image: MetadataImage, new_uuid: str) -> frozenset[str]:
    """Return the origins of a cluster that gets another UUID. Its earlier backups name the former one."""
    if image.feature_level < HISTORY_LEVEL:
        return image.origins
    return with_origins(replace(image, cluster_uuid=new_uuid), [image.cluster_uuid])


def _removes_rights(before: MetadataImage, draft: MetadataImageBuilder, command: pb.MetadataCommand) -> bool:
    """A token or a single limit does not count, because a restore never changes a user or a quota that exists."""
    match command.WhichOneof("kind"):
        case "alter_users":
            return not before.access.users.keys() <= draft.access.users.keys()
        case "alter_acls":
            return not before.access.acls <= draft.access.acls
        case "copy_access":
            return bool(command.copy_access.acls.remove or any(one.delete for one in command.copy_access.users.changes))
        case "alter_quotas":
            return not before.quotas.keys() <= draft.quotas.keys()
        case "alter_prefix_quota":
            return not before.prefix_quotas.keys() <= draft.prefix_quotas.keys()
        case "configure_schemas" | "delete_schemas":
            subject = command.configure_schemas.subject or command.delete_schemas.subject
            return _has_rules(before.schemas, subject) and not _has_rules(draft.schemas, subject)
        case _:
            return False


def _has_rules(registry: SchemaRegistryImage, subject: str) -> bool:
    holder = registry.subjects.get(subject) if subject else registry
    return holder is not None and bool(holder.compatibility or holder.mode)
