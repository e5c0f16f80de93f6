"""Deletes old backups, and the objects that neither a backup nor the cluster needs.

Nodes may read old records from these objects, as tiered storage ("tiers"). The order of the steps makes pruning safe
(rule 100 in docs/replication-rules/tiers.md): it lists the objects, deletes the old manifests, asks the cluster which
objects its tiers need, and only then deletes objects.
"""

from typing import NamedTuple

from penstock.client.backup.backup_format import BackupManifest
from penstock.client.backup.backup_plan import last_of_days, pruning, unneeded_in_tiers
from penstock.client.backup.cluster import BackupAdmin
from penstock.client.backup.errors import BackupError, DamagedObjectError
from penstock.client.backup.repository import BackupRepository
from penstock.client.backup.tier_job import read_index
from penstock.v1.backup_service_pb2 import ListTiersResponse


class KeptBackups(NamedTuple):
    """The backups to keep: the `last` newest ones, and each day's last one for the latest `days` days with a backup."""

    last: int
    days: int = 0


async def prune(
    repository: BackupRepository, cluster: BackupAdmin | None, kept: KeptBackups, now_ms: int, *, validate_only: bool
) -> tuple[list[str], int]:
    """Return the names of the deleted backups, and the number of other deleted objects. Raises BackupError.

    `cluster` is None if the location has no tiers. Without it, no object of a tier is deleted.
    """
    owner = await repository.owner()
    if cluster is not None and owner is not None:
        repository.check_owner(owner, (await cluster.list_tiers()).cluster_uuid)
    # A manifest under another name is never deleted, so neither is what it needs.
    spared = {path for copy in (await repository.copies()).values() for path in copy.objects}
    stored = {path: one for path, one in (await repository.objects()).items() if path not in spared}
    manifests, damaged = await repository.manifests()
    if damaged:  # a damaged manifest does not say which objects its backup needs
        raise BackupError(f"{damaged[0].name}: {damaged[0].problem}. Delete this manifest first if the backup is lost")
    plan = pruning(
        manifests, kept.last, stored, now_ms, {*last_of_days(manifests, kept.days), *await repository.held()}
    )
    if not validate_only:
        await repository.store.delete(plan.manifests)
    objects = list(plan.objects)
    if cluster is not None and owner is not None:
        tiers = await cluster.list_tiers(is_latest=True)
        repository.check_owner(await repository.owner(), tiers.cluster_uuid)
        kept_manifests = [manifest for manifest in manifests if manifest.name not in plan.backups]
        objects += unneeded_in_tiers(stored, await _needed(repository, kept_manifests, tiers), tiers)
    if not validate_only:
        await repository.store.delete(objects)
    return list(plan.backups), len(objects)


async def _needed(repository: BackupRepository, kept: list[BackupManifest], tiers: ListTiersResponse) -> set[str]:
    """Return the objects of the kept backups and the current tiers. A manifest names all segments of its indexes."""
    needed = {path for manifest in kept for path in manifest.objects}
    for tier in tiers.tiers:
        if tier.index and tier.index not in needed:
            try:
                index = await read_index(repository, tier.index)
            except DamagedObjectError as error:
                raise BackupError(f"{error}. So nobody knows what the cluster needs: run `backup create`") from error
            needed |= {tier.index, *(entry.path(tier.partition) for entry in index.entries())}
    return needed
