"""One run's work on a location with tiers: finds the catalog to continue, commits the next one, and attaches it.

The order makes it safe (replication-rules/tiers.md): objects, catalog, commit, manifest, pointers. Of two runs
that continue the same catalog, only one commits (rule 112). Records leave the disks only after the manifest (rule 93).
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from typing import NamedTuple

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.calls.log_reader import LogChangedError
from penstock.backup.concurrency import for_each
from penstock.backup.errors import BackupError, suppress_lost
from penstock.backup.formats.backup_format import BackupManifest, name_at, path_of, time_of
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import StoredIndexes
from penstock.backup.formats.tier_format import sequence_of
from penstock.backup.locations.index_tree import IndexReader
from penstock.backup.locations.repository import NOTICE, BackupRepository
from penstock.backup.locations.stored_segments import SavedLogs
from penstock.backup.locations.tier_listing import highest_sequence
from penstock.backup.tiers.catalog_writer import CatalogWriter
from penstock.backup.tiers.inspection import TierInspection
from penstock.backup.tiers.segment_writer import SegmentWriter, Write
from penstock.client.errors import UnknownTopicError
from penstock.client.records import TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.v1 import backup_service_pb2 as pb

ATTACHES_AT_ONCE = 32


class TierToAttach(NamedTuple):
    """A tier that this run has continued."""

    partition: TopicPartition
    pointer: pb.TierPointer
    missing_end: int
    """The end of the last segment that the location has lost, or 0."""


class TierLocation:
    """The location as one run sees it. All methods raise BackupError and PenstockError."""

    catalog: CatalogWriter

    def __init__(self, cluster: BackupAdmin, repository: BackupRepository, tiers: pb.ListTiersResponse) -> None:
        """`tiers` must show all that was committed when the location's last manifest was read."""
        self._cluster = cluster
        self._repository = repository
        self._tiers = tiers
        self._state = copy(tiers.state)
        self.pointers = {LogId(one.topic_id, one.partition): one for one in tiers.tiers}
        self.topic_ids = {one.topic_id for one in tiers.tiers}
        """The topics that have a pointer."""
        self.indexes = IndexReader(repository)
        self.inspection = TierInspection(repository, self.indexes, self._state.report)
        self.is_trusted = True
        """Whether the catalog that is continued is known to have this cluster's records (rule 103)."""
        self.has_gone_back = False
        """Whether the cluster has forgotten a catalog that it had committed."""
        self.is_committed = False
        self.notes: list[str] = []
        """Messages for the operator."""
        self.to_attach: dict[LogId, TierToAttach] = {}

    async def open(self, former: BackupManifest | None, write: Write) -> None:
        """Find the catalog to continue, and inspect a part of the location."""
        state, now_ms = self._tiers.state, self._cluster.now_ms()
        self._state.name_ms = max(state.name_ms, 0 if former is None else time_of(former.name))
        saved = await self._read("" if former is None else former.catalog)
        base = await self._read(state.catalog) if saved is None or saved.name.sequence <= state.sequence else None
        sequence = max([state.sequence, *(pointer.sequence for pointer in self.pointers.values())])
        if base is None:
            is_lost = saved is None and former is not None and bool(former.catalog)
            base = await self._earlier_catalog() if is_lost else saved
            sequence = max(sequence, 0 if base is None else base.name.sequence)
            self.is_trusted = saved is not None and not saved.cluster_uuid and not state.sequence
            is_own = saved is not None and saved.cluster_uuid == self._tiers.cluster_uuid
            self.has_gone_back = is_own and former is not None and sequence_of(former.catalog) > state.sequence
            if not self.is_trusted:  # rule 100 deletes only what is numbered below the new catalog
                sequence = max(sequence, await highest_sequence(self._repository.store) - (not self.has_gone_back))
        segments = SegmentWriter(self._repository, sequence + 1, now_ms, write)
        self.catalog = CatalogWriter(self._repository, base, segments, self.indexes, self.inspection)
        await self.inspection.list_part(base, now_ms)
        if former is not None and (saved is not None or not former.catalog):
            await self.inspection.verify_part(SavedLogs(former, saved, self.indexes), now_ms)

    async def _earlier_catalog(self) -> StoredIndexes | None:
        """Return the newest catalog that can be read, and hold its backup. Without any, hold the last backup."""
        names, why = await self._repository.names(), "the catalog of the last backup is lost"
        for name in reversed(names):
            path = ""
            with suppress_lost():
                path = (await self._repository.manifest(name)).catalog
            if (found := await self._read(path)) is not None:
                self.notes.append(await self._repository.hold(name, why))
                return found
        self.notes += [await self._repository.hold(name, why) for name in names[-1:]]
        return None

    async def _read(self, path: str) -> StoredIndexes | None:
        """Return None for a catalog that is lost. One that may come back is awaited, since it has every tier."""
        with suppress_lost():
            return await self.indexes.read(path) if path else None
        return None

    async def commit(
        self, starts: Mapping[LogId, int], retentions: Mapping[bytes, int | None], least_name_ms: int = 0
    ) -> pb.TierLocationState:
        """Write the catalog and commit it. For `starts` and `retentions`, see `CatalogWriter.finish`."""
        state, cluster_uuid = self._state, self._tiers.cluster_uuid
        state.catalog = await self.catalog.finish(starts, retentions, cluster_uuid)
        state.sequence, state.report.reported_ms = self.catalog.segments.sequence, self._cluster.now_ms()
        state.created_ms = state.report.reported_ms
        state.name_ms = max(state.created_ms, state.name_ms + 1, least_name_ms)  # names sort as catalogs do
        self.inspection.conclude()
        await self._check_in_place()
        await self._cluster.update_tier_location(self._tiers.state.sequence, state)
        self.is_committed = True
        return state

    async def _check_in_place(self) -> None:
        """Raise BackupError if the run's objects may have gone elsewhere, as below a mount point (rule 121)."""
        if await self._repository.owner() is None:
            raise BackupError(f"{self._repository.address} has lost {NOTICE} during the run: is it still mounted?")

    async def is_overtaken(self) -> bool:
        """Return whether another run has committed a catalog since this one has read or committed its own."""
        known = self._state if self.is_committed else self._tiers.state
        with suppress(PenstockError):
            return (await self._cluster.list_tiers(is_latest=True)).state.catalog != known.catalog
        return False

    async def withdraw_if_late(self) -> None:
        """Delete this run's manifest if it has come after a later one, whose run may have pruned its objects."""
        name = name_at(self._state.name_ms)
        if await self.is_overtaken() and max(await self._repository.names(), default="") > name:
            await self._repository.store.delete([path_of(name)])
            raise BackupError("a later backup to this location has overtaken this one: run only one at a time")

    async def attach(self, leader_of: Callable[[LogId], int | None]) -> list[Exception]:
        """Point the tiers at the new catalog, so that their records may leave the disks. Return what has failed."""
        await self._check_in_place()
        failures: dict[int | None, Exception] = {}

        async def attach(log: LogId) -> None:
            if leader_of(log) in failures or (request := self._attach_request(log)) is None:
                return  # each further call to that node would wait for its timeout too
            try:
                await self._cluster.attach_tier(self.to_attach[log].partition, request)
            except LogChangedError, UnknownTopicError:  # the next backup sees how the log has changed
                return
            except PenstockError as error:
                failures[leader_of(log)] = error

        logs = [log for log in self.to_attach if log in self.catalog.rows]
        await for_each(logs, attach, ATTACHES_AT_ONCE)
        return [*failures.values()]

    def _attach_request(self, log: LogId) -> pb.AttachTierRequest | None:
        """Return None if the pointer is right. One that names a partition's own index is so until it has news."""
        (_, pointer, missing_end), entries = self.to_attach[log], self.catalog.rows[log].entries
        index, size = (self._state.catalog, self.catalog.size_bytes) if entries else ("", 0)
        if len(entries) == 1 and entries[0].height and entries[0].topic_id == log.topic_id and not missing_end:
            index, size = entries[0].path(log.partition), entries[0].object_bytes
        if (pointer.index, pointer.missing_end_offset, pointer.is_backup_failing) == (index, missing_end, False):
            return None
        return pb.AttachTierRequest(
            topic_id=log.topic_id,
            partition=log.partition,
            index=index,
            index_size_bytes=size,
            missing_end_offset=missing_end,
            catalog_sequence=self._state.sequence,
        )
