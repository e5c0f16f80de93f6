"""One run of `penstock backup create`: a backup, and then the pruning that --keep asks for."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from penstock.backup.create.backup_job import BackupJob
from penstock.backup.create.manifest_pruner import ManifestPruner
from penstock.backup.create.prune_job import KeptBackups, PruneOutcome, prune_all, prune_part, surplus_warning
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import BackupManifest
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
) -> PruneOutcome | None:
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
    return None if kept is None else await _prune(job, kept)


async def _prune(job: BackupJob, kept: KeptBackups) -> PruneOutcome:
    cluster, repository, now_ms = job.cluster, job.repository, job.cluster.now_ms()
    kept, made = kept._replace(last=kept.last + job.progress.is_overtaken), job.manifest.name if job.manifest else ""
    try:
        async with job.reporter.continuing(job.activity):
            if job.has_tiers:
                manifests, location = ManifestPruner(repository, kept, now_ms, made), job.location
                outcome = await prune_part(
                    repository, cluster, manifests, location.inspection.listing, location.indexes
                )
            else:
                outcome = await prune_all(repository, cluster, kept, now_ms, validate_only=False, made=made)
    except (BackupError, PenstockError) as error:
        await job.reporter.pruned(str(error), is_done=False, has_tiers=job.has_tiers)
        raise PruneError(f"backup {made} is complete, but --keep failed: {error}") from error
    warning = surplus_warning(outcome.plan, kept)
    await job.reporter.pruned("", is_done=not outcome.is_held_up, has_tiers=job.has_tiers, warning=warning)
    return outcome
