"""Chooses a backup by its time or its contents, for commands that do not name one. It only reads the location."""

from collections.abc import Callable, Iterable
from contextlib import suppress

from google.protobuf.message import DecodeError

from penstock.backup.concurrency import for_each
from penstock.backup.errors import BackupError, ObjectError
from penstock.backup.formats.backup_format import (
    SEGMENTS,
    BackupManifest,
    BackupSegment,
    batches_in,
    name_at,
    path_of,
    time_of,
)
from penstock.backup.locations.cluster_times import cluster_times_in
from penstock.backup.locations.repository import OBJECTS_AT_ONCE, BackupRepository, names_in
from penstock.backup.plans.backup_times import (
    TOLERANCE_MS,
    BackupTime,
    BackupTimes,
    TimedChoice,
    last_before,
    true_times,
    worth_reading,
)
from penstock.backup.plans.expiry import is_continued

SAMPLED_SEGMENTS = 8
"""The most segments of a backup that are read for the append times of their records."""


class BackupBefore:
    """The search for the last backup before a time. `now_ms` is this machine's time."""

    def __init__(self, before_ms: int, now_ms: int, on_chosen: Callable[[TimedChoice], None] = lambda _: None) -> None:
        self.before_ms = before_ms
        self.now_ms = now_ms
        self.choice = TimedChoice(None, None, "")
        self._on_chosen = on_chosen
        self._appended: dict[str, int] = {}
        """The latest append time of each segment that was read."""

    async def names(self, repository: BackupRepository) -> list[str]:
        """Return the backups up to the chosen one, the oldest first. Raises BackupError if none is that old."""
        backups = await _listed_times(repository)
        if not backups:
            return []

        async def read(name: str) -> None:
            with suppress(ObjectError):
                backups[name] = backups[name]._replace(own_ms=(await repository.manifest(name)).created_ms)

        await for_each(worth_reading([*backups.values()], self.before_ms), read, OBJECTS_AT_ONCE)
        while (choice := last_before([*backups.values()], self.before_ms, self.now_ms)).name is not None:
            if backups[choice.name].newest_record_ms is not None:
                self.choice = choice
                self._on_chosen(choice)
                return [name for name in backups if name <= choice.name]
            former = max((name for name in backups if name < choice.name), default=None)
            newest_ms = await self._newest_record_ms(repository, choice.name, former)
            backups[choice.name] = backups[choice.name]._replace(newest_record_ms=newest_ms)
        text = f"{repository.address} has no backup from before {name_at(self.before_ms)}; the first is {min(backups)}"
        doubt = f". That is in doubt: {choice.doubt}. Choose one with --backup" if choice.doubt else ""
        raise BackupError(f"{text}. The times are in UTC{doubt}")

    async def _newest_record_ms(self, repository: BackupRepository, name: str, former: str | None) -> int:
        """Return the latest append time at the ends of some logs, or 0. Those that have grown are preferred."""
        ends, old = await _last_segments(repository, name), await _last_segments(repository, former)
        sample = sorted(ends, key=lambda one: (one in old, one.size, one.name))[:SAMPLED_SEGMENTS]
        for path in {one.path for one in sample}.difference(self._appended):
            with suppress(ObjectError, DecodeError):
                batches = batches_in(await repository.read(path))
                self._appended[path] = max((one.append_time_ms for one in batches), default=0)
        times = (self._appended.get(one.path, 0) for one in sample)
        return max((ms for ms in times if ms <= self.now_ms + TOLERANCE_MS), default=0)  # or a node's clock was ahead


async def _last_segments(repository: BackupRepository, name: str | None) -> set[BackupSegment]:
    """Return the last segment of each partition that is not in a tier."""
    with suppress(ObjectError):
        topics = () if name is None else (await repository.manifest(name)).topics
        ends = (one.segments[-1] for topic in topics for one in topic.partitions if one.segments)
        return {one for one in ends if one.path.startswith(SEGMENTS)}
    return set()


async def _listed_times(repository: BackupRepository) -> dict[str, BackupTimes]:
    """Return what a listing tells about the times of the backups, the oldest first."""
    listed = await repository.listing()
    of_cluster, is_in_bucket = cluster_times_in(listed), repository.address.startswith("s3://")
    return {
        name: BackupTimes(
            name,
            time_of(name),
            time_of(name),
            listed[path_of(name)].modified_ms,
            of_cluster.get(name),
            is_in_bucket=is_in_bucket,
        )
        for name in names_in(listed)
    }


async def times_of(repository: BackupRepository, manifests: Iterable[BackupManifest]) -> dict[str, BackupTime]:
    """Return the true times of the location's backups, whose manifests were just read."""
    own = {one.name: one.created_ms for one in manifests}
    listed = await _listed_times(repository)
    backups = [one._replace(own_ms=own.get(name, one.own_ms)) for name, one in listed.items()]
    pruned = {name: BackupTime(ms, ms) for name, ms in own.items()}
    return pruned | dict(zip(listed, true_times(backups), strict=True))


async def latest_of_other_cluster(repository: BackupRepository, chosen: BackupManifest) -> BackupManifest | None:
    """Return the latest backup with topics that is older than the chosen one, and that this does not continue.

    A location that has only ever had one cluster costs one read.
    """
    names = [name for name in await repository.names() if name < chosen.name]
    if await repository.latest_where(names[:1], lambda first: is_continued(first, chosen)):
        return None
    return await repository.latest_where(names, lambda one: bool(one.topics) and not is_continued(one, chosen))
