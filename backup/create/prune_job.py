"""Deletes the backups that `expiry` gives up, and the objects that neither a backup nor the cluster needs.

Nodes may read old records from these objects, as tiered storage ("tiers"). The order of the steps makes pruning safe
(rules 100, 120 and 121): it lists the objects, deletes the expired manifests, looks for new pins and backups, asks
the cluster which objects its tiers need, and only then deletes objects. It has only a part of the tiers in memory.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.concurrency import for_each
from penstock.backup.create.manifest_pruner import BackupObjects, ManifestPruner
from penstock.backup.errors import BackupError, DamagedObjectError
from penstock.backup.formats.backup_format import METADATA, SEGMENTS, BackupManifest, path_of
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import StoredIndexes
from penstock.backup.formats.tier_format import SHARED, IndexEntry, parse_name, spare_of
from penstock.backup.locations.index_tree import IndexReader
from penstock.backup.locations.repository import OBJECTS_AT_ONCE, BackupRepository
from penstock.backup.locations.tier_listing import TierListing, list_part, list_prefixes, with_spares
from penstock.backup.plans.backup_plan import StoredObjectInfo, unneeded_in_tiers
from penstock.backup.plans.expiry import BackupExpiry
from penstock.backup.plans.expiry import KeptBackups as KeptBackups
from penstock.protocol.backup_reports import SURPLUS_WORDS
from penstock.protocol.printable import printable
from penstock.v1.backup_service_pb2 import ListTiersResponse

KEPT_CATALOG_BYTES = 16 * 1024 * 1024
"""The memory for catalogs between two rounds. That is 250 of them for 1,000 slow partitions."""
SURPLUS_FACTOR, MIN_SURPLUS = 3, 100
"""A warning comes if deleted topics keep over so many times the backups that the options count, and this many."""


class PruneOutcome(NamedTuple):
    """What pruning has deleted, and what the operator should know of the rest."""

    backups: list[str]
    objects: int
    plan: BackupExpiry
    is_held_up: bool
    """Whether a restore or another run has kept the objects of tiers from being deleted."""


def surplus_warning(plan: BackupExpiry, kept: KeptBackups) -> str:
    """Return the cause and the remedy if far more backups stay than the options count, or else ""."""
    if len(plan.for_deleted) <= max(MIN_SURPLUS, SURPLUS_FACTOR * sum(kept)):
        return ""
    return (
        f"{len(plan.for_deleted):,} {SURPLUS_WORDS} {sum(kept):,} that the options count, since they have the "
        f"last records of deleted topics, such as {printable(plan.for_deleted[max(plan.for_deleted)])}. "
        "Name only the lasting topics with `backup create --topics`, or lower --keep-days and --keep-hours"
    )


async def prune(
    repository: BackupRepository, cluster: BackupAdmin | None, kept: KeptBackups, now_ms: int, *, validate_only: bool
) -> tuple[list[str], int]:
    """Return the names of the deleted backups, and the number of other deleted objects. Raises BackupError.

    `cluster` is None if the location has no tiers. Without it, no object of a tier is deleted.
    """
    outcome = await prune_all(repository, cluster, kept, now_ms, validate_only=validate_only)
    return outcome.backups, outcome.objects


async def prune_all(
    repository: BackupRepository,
    cluster: BackupAdmin | None,
    kept: KeptBackups,
    now_ms: int,
    *,
    validate_only: bool,
    made: str = "",
) -> PruneOutcome:
    """Like `prune`, but return more. `made` is a backup that was just made."""
    names, count, cursor = dict[str, None](), 0, ""
    while True:
        listing = await list_part(repository.store, cursor)
        manifests = ManifestPruner(repository, kept, now_ms, made, validate_only=validate_only)
        job = PruneJob(repository, cluster, manifests, IndexReader(repository))
        outcome = await job.run(await with_spares(repository.store, listing), with_others=not cursor)
        names, count, cursor = names | dict.fromkeys(outcome.backups), count + outcome.objects, listing.end
        if not cursor:
            return outcome._replace(backups=[*names], objects=count)


async def prune_part(
    repository: BackupRepository,
    cluster: BackupAdmin,
    manifests: ManifestPruner,
    listing: TierListing | None,
    indexes: IndexReader,
) -> PruneOutcome:
    """Like `prune_all`, but of the partitions' objects only those in a listing that was made before.

    `indexes` is the run's reader, which has just read the indexes of those partitions.
    """
    of_tiers = {} if listing is None else await with_spares(repository.store, listing)
    return await PruneJob(repository, cluster, manifests, indexes).run(of_tiers, with_others=True)


class PruneJob:
    """One round of pruning."""

    def __init__(
        self, repository: BackupRepository, cluster: BackupAdmin | None, manifests: ManifestPruner, indexes: IndexReader
    ) -> None:
        self._repository = repository
        self._cluster = cluster
        self._manifests = manifests
        self._indexes = indexes
        self._catalogs: dict[str, bytes] = {}
        """The catalogs that this round leaves to the next."""
        self._unneeded: dict[str, StoredObjectInfo] = {}
        """The listed objects that nothing is known to need so far."""
        self._listed: dict[LogId, list[str]] = defaultdict(list)
        """The listed objects of tiers, by the partition in their names."""
        self._walked: set[str] = set()
        """The indexes and catalogs whose objects are no longer among the unneeded ones."""
        self._unreadable: DamagedObjectError | None = None
        self._is_held_up = False

    async def run(self, of_tiers: Mapping[str, StoredObjectInfo], *, with_others: bool) -> PruneOutcome:
        """Delete old backups, and what is unneeded `of_tiers`. `with_others` adds all objects of no one partition."""
        repository, cluster, manifests = self._repository, self._cluster, self._manifests
        owner, self._unneeded = await repository.owner(), dict(of_tiers)
        if with_others:
            self._unneeded |= await repository.objects(SEGMENTS, METADATA)
            self._unneeded |= await list_prefixes(repository.store, [SHARED] if owner is not None else [])
        for path, name in ((path, parse_name(path)) for path in of_tiers):
            if name is not None:
                self._listed[LogId(*name[:2])].append(path)
        newest = await manifests.read()  # before the cluster is asked, since a restore ends its hold last
        tiers = None if cluster is None or owner is None else await cluster.list_tiers()
        if tiers is not None:
            repository.check_owner(owner, tiers.cluster_uuid)
        if newest is None:  # nothing proves that no backup needs the objects
            return PruneOutcome([], 0, manifests.plan, is_held_up=False)
        await manifests.prune(self._spare_backup, keeps_all=await self._lacks_tiers(newest, tiers))
        repository.kept_catalogs = self._catalogs
        objects = manifests.unneeded(self._unneeded, newest)
        if cluster is not None and tiers is not None:
            objects += await self._unneeded_in_tiers(await cluster.list_tiers(is_latest=True), newest.catalog)
        if not manifests.validate_only:
            indexes = [path for path in objects if (name := parse_name(path)) is not None and name.is_index]
            await repository.store.delete([*map(spare_of, indexes)])
            await repository.store.delete(objects)
        if self._unreadable is not None:
            raise BackupError(f"{self._unreadable}. So nobody knows which objects it needs, and those may not go")
        return PruneOutcome(manifests.deleted, len(objects), manifests.plan, self._is_held_up)

    # ---- backups

    async def _lacks_tiers(self, newest: BackupManifest, tiers: ListTiersResponse | None) -> bool:
        """Return whether a topic was restored since the newest backup began, so that only an older one has it."""
        if self._cluster is None or tiers is None:
            return False
        lacking = {one.topic_id for one in tiers.tiers if one.index} - {
            bytes.fromhex(one.topic_id) for one in newest.topics
        }
        topics = await self._cluster.list_topics() if lacking else ()
        return any(one.topic_id in lacking and not one.config.restoring for one in topics)

    async def _spare_backup(self, manifest: BackupObjects) -> None:
        listed = self._unneeded.get(manifest.catalog)
        self._spare(manifest.objects)
        if manifest.catalog:
            try:
                catalog = await self._catalog(manifest.catalog, listed)
            except DamagedObjectError as error:
                if not await self._repository.has_backup(manifest.name):  # another command has just pruned it
                    return
                raise BackupError(f"{error}. Delete {path_of(manifest.name)} first if that backup is lost") from error
            self._spare(catalog.packs)
            await self._spare_rows(catalog, catalog.logs)
        self._walked.update(manifest.indexes)  # a manifest lists all segments of an index of format 1

    async def _catalog(self, path: str, listed: StoredObjectInfo | None) -> StoredIndexes:
        """Read a catalog, unless the last round has, and the listing still shows it. Its name has its checksum."""
        content = self._repository.kept_catalogs.get(path)
        if content is None or listed is None or listed.size != len(content):
            content = await self._indexes.content(path)
        if sum(map(len, self._catalogs.values())) + len(content) <= KEPT_CATALOG_BYTES:
            self._catalogs[path] = content
        return StoredIndexes(path, content)

    # ---- tiers

    async def _unneeded_in_tiers(self, tiers: ListTiersResponse, catalog: str) -> list[str]:
        self._repository.check_owner(await self._repository.owner(), tiers.cluster_uuid)
        self._is_held_up = tiers.is_attaching or tiers.state.catalog != catalog
        if tiers.state.catalog != catalog:  # a run is between its commit and its manifest, or was killed there
            return []
        by_index = defaultdict[str, list[LogId]](list)
        for tier in tiers.tiers:
            if tier.index and tier.index not in self._walked:
                by_index[tier.index].append(LogId(tier.topic_id, tier.partition))
        for path, logs in by_index.items():
            try:
                stored = await self._indexes.read(path)
            except DamagedObjectError as error:
                raise BackupError(f"{error}. So nobody knows what the cluster needs: run `backup create`") from error
            self._spare([path, *(one.path(0) for log in logs for one in stored.row(log).entries if one.is_packed)])
            await self._spare_rows(stored, logs)
        return unneeded_in_tiers(self._unneeded, (), tiers)

    async def _spare_rows(self, stored: StoredIndexes, logs: Iterable[LogId]) -> None:
        """Spare the listed objects that these rows need."""

        async def spare(log: LogId) -> None:
            def enters(entry: IndexEntry) -> bool:
                path = entry.path(log.partition)
                is_new = path not in self._walked
                self._walked.add(path)
                self._spare([path])
                return is_new

            async for entry in self._indexes.walk(stored.row(log).entries, log.partition, 0, enters):
                self._spare([entry.path(log.partition)])
                if entry.height:
                    self._unreadable = DamagedObjectError(
                        entry.path(log.partition), "neither of its copies can be read"
                    )
                    self._spare(path for owner in stored.owners(log) for path in self._listed.get(owner, ()))

        listed = []
        for log in logs:
            if any(owner in self._listed for owner in stored.owners(log)):
                listed.append(log)
            elif (path := stored.only_index(log)) is not None:
                self._walked.add(path)  # a pointer may name it
        await for_each(listed, spare, OBJECTS_AT_ONCE)

    def _spare(self, paths: Iterable[str]) -> None:
        for path in paths:
            self._unneeded.pop(path, None)
