"""One run of `penstock backup create`: a backup, and then the pruning that --keep asks for."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from penstock.client.backup.create.backup_job import BackupJob
from penstock.client.backup.create.prune_job import KeptBackups, prune, prune_part
from penstock.client.backup.errors import BackupError
from penstock.client.backup.formats.backup_format import BackupManifest
from penstock.client.backup.tiers.tier_location import report
from penstock.protocol.errors import PenstockError


class PruneError(BackupError):
    """The backup is complete, but old ones could not be deleted."""


async def back_up(
    job: BackupJob,
    run: Awaitable[BackupManifest],
    kept: KeptBackups | None,
    *,
    on_made: Callable[[BackupManifest], None],
    on_failed: Callable[[], None],
) -> None:
    """Await a job's `run`, call one of the two functions, and prune. Raises BackupError and PenstockError.

    In a location with tiers, a backup that lacks a partition prunes too, since such backups may go on for days.
    """
    try:
        manifest = await run
    except BaseException as error:
        on_failed()
        is_made = job.manifest is not None and isinstance(error, BackupError | PenstockError)
        if kept is not None and is_made and job.has_tiers:
            with suppress(PruneError):  # health reports it
                await _prune(job, kept)
        raise
    on_made(manifest)
    if kept is not None:
        await _prune(job, kept)


async def _prune(job: BackupJob, kept: KeptBackups) -> None:
    cluster, repository, now_ms = job.cluster, job.repository, job.cluster.now_ms()
    kept = kept._replace(last=kept.last + job.progress.is_overtaken)
    try:
        if job.has_tiers:
            listing, indexes = job.location.inspection.listing, job.location.indexes
            is_done = await prune_part(repository, cluster, kept, now_ms, listing, indexes)
            await report(cluster, repository, prune_failure="", **({"pruned_ms": now_ms} if is_done else {}))
        else:
            await prune(repository, cluster, kept, now_ms, validate_only=False)
    except (BackupError, PenstockError) as error:
        if job.has_tiers:
            await report(cluster, repository, prune_failure=str(error))
        raise PruneError(
            f"backup {job.manifest and job.manifest.name} is complete, but --keep failed: {error}"
        ) from error
