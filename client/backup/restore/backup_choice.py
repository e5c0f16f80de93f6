"""Chooses a backup by its time or its contents, for commands that do not name one. It only reads the location."""

from contextlib import suppress

from penstock.client.backup.errors import BackupError, ObjectError
from penstock.client.backup.formats.backup_format import BackupManifest, name_at, time_of
from penstock.client.backup.locations.repository import BackupRepository
from penstock.client.backup.plans.expiry import MISNAMED_MS, is_continued


async def names_before(repository: BackupRepository, before_ms: int | None) -> list[str]:
    """Return the backups that were complete before a time, the oldest first. Raises BackupError if it leaves none."""
    names = await repository.names()
    if before_ms is None or not names:
        return names
    earlier = [name for name in names if time_of(name) < before_ms]
    # After a clock was far ahead, the latest names are in the future, and only the manifests have the true times.
    for name in reversed(names[len(earlier) :]):
        with suppress(ObjectError):
            created_ms = (await repository.manifest(name)).created_ms
            if time_of(name) <= created_ms + MISNAMED_MS:
                break
            if created_ms < before_ms:
                return names[: names.index(name) + 1]
    if not earlier:
        raise BackupError(
            f"{repository.address} has no backup from before {name_at(before_ms)}; the first is {names[0]}"
        )
    return earlier


async def latest_of_other_cluster(repository: BackupRepository, chosen: BackupManifest) -> BackupManifest | None:
    """Return the latest backup with topics that is older than the chosen one, and that this does not continue.

    A location that has only ever had one cluster costs one read.
    """
    names = [name for name in await repository.names() if name < chosen.name]
    if await repository.latest_where(names[:1], lambda first: is_continued(first, chosen)):
        return None
    return await repository.latest_where(names, lambda one: bool(one.topics) and not is_continued(one, chosen))
