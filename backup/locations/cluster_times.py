"""Stores the cluster's time of a backup whose run had another time.

It is an empty object whose name has the backup and the time, so a listing shows it.
"""

import re
from collections.abc import Iterable

from penstock.backup.formats.backup_format import FOLDER, NAME_PATTERN, name_at, time_of
from penstock.backup.locations.repository import BackupRepository, names_in

_PATH = re.compile(rf"{FOLDER}({NAME_PATTERN})_({NAME_PATTERN})\.time", re.ASCII)


def cluster_times_in(listed: Iterable[str]) -> dict[str, int]:
    """Return the times in a listing of the manifests' folder, by the names of their backups."""
    return {one[1]: time_of(one[2]) for one in filter(None, map(_PATH.fullmatch, listed))}


async def write_cluster_time(repository: BackupRepository, name: str, cluster_ms: int) -> None:
    """Store the time of a backup, and delete those of pruned backups. Raises BackupError."""
    await repository.store.write(f"{FOLDER}{name}_{name_at(cluster_ms)}.time", b"")
    listed = await repository.listing()
    kept = {name, *names_in(listed)}
    await repository.store.delete([one[0] for one in filter(None, map(_PATH.fullmatch, listed)) if one[1] not in kept])
