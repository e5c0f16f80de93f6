"""`penstock backup`: makes, lists, checks, deletes and restores backups.

This module has the commands and their output; the package `backup` does the work. PLACE is the folder or S3 prefix of
the backups. It may also hold tiers: the old records that topics with `remote_storage` have moved off the nodes' disks.
"""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from typing import Annotated, Any

import typer

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.calls.reports import RunReporter
from penstock.backup.create import prune_job
from penstock.backup.create.backup_job import BackupJob, BackupProgress
from penstock.backup.create.backup_run import back_up
from penstock.backup.create.clock_check import check_clock
from penstock.backup.create.prune_job import KeptBackups
from penstock.backup.errors import NAMED
from penstock.backup.formats.backup_format import BackupManifest, LostOffsets, merged
from penstock.backup.locations import pins
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans.backup_times import BackupTime
from penstock.backup.plans.expiry import BackupExpiry
from penstock.backup.plans.state_kinds import STATE_KINDS
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore.backup_choice import times_of
from penstock.backup.restore.restore_job import RestoreJob, RestoreOptions, RestoreProgress
from penstock.backup.restore.verify_job import Damage, pinned_verify_job
from penstock.cli.common.arguments import bytes_option
from penstock.cli.common.output import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    EXIT_OK,
    EXIT_UNHEALTHY,
    Cell,
    OutputTable,
    say,
    show,
)
from penstock.cli.common.terminal import ProgressBar
from penstock.cli.common.times import parse_duration, time_text
from penstock.cli.settings import Format, Settings, command
from penstock.cli.tools.backup_reports import register_unregister
from penstock.cli.tools.backup_service import repeat
from penstock.cli.tools.backup_times import before_fields, before_option, time_cell
from penstock.protocol.printable import printable
from penstock.protocol.wording import counted

MIN_EVERY_MS = 1_000

Place = Annotated[str, typer.Argument(metavar="PLACE", help="A folder, or s3://BUCKET/PREFIX.", show_default=False)]
Name = Annotated[
    str | None,
    typer.Option("--backup", metavar="NAME", help="A backup, or the beginning of its name. Default: the latest."),
]
VerifiedName = Annotated[
    str | None,
    typer.Option("--backup", metavar="NAME", help="A backup, or the beginning of its name. Default: all."),
]
Topics = Annotated[
    list[str] | None,
    typer.Option("--topics", metavar="PATTERN", help="Topics, as `orders-*`. Repeatable. Default: all."),
]
Rate = Annotated[
    str | None, typer.Option("--rate", metavar="BYTES", help="Limit of bytes per second, as 50M. Default: none.")
]
Keep = Annotated[
    int | None,
    typer.Option("--keep", min=1, metavar="N", help="Keep the last N backups, and delete those that they replace."),
]
KeepDays = Annotated[
    int,
    typer.Option("--keep-days", min=0, metavar="N", help="Also keep the last backup of N days.", show_default=False),
]
KeepHours = Annotated[
    int,
    typer.Option("--keep-hours", min=0, metavar="N", help="Also keep the last backup of N hours.", show_default=False),
]
Before = Annotated[
    str | None,
    typer.Option(
        "--before",
        metavar="TIME",
        help="The last backup before a time, as 2026-01-31T14:00Z, or -2h for two hours ago. Without a zone: UTC.",
    ),
]
TakeOver = Annotated[
    bool,
    typer.Option("--take-over", help="PLACE is of a cluster that is gone for good; this one inherits it."),
]


def pace_of(rate: str | None) -> ByteRateLimiter:
    """Parse --rate, and return a limiter for that many bytes per second."""
    return ByteRateLimiter(None if rate is None else bytes_option(rate, "--rate"))


def now_ms() -> float:
    """Return the monotonic time in ms."""
    return time.monotonic() * 1000


def with_cluster(settings: Settings, work: Callable[[BackupAdmin], Awaitable[int]]) -> int:
    """Run the work of a command that can go on after an interruption. Returns its exit code."""

    async def run() -> int:
        async with settings.admin(BackupAdmin) as cluster:
            await settings.check_identity(cluster)
            return await work(cluster)

    try:
        return asyncio.run(run())
    except KeyboardInterrupt:
        say("penstock: interrupted; run the same command again to go on")
        return EXIT_INTERRUPTED


def size_text(size: int) -> str:
    """Format a number of bytes with a unit, as in "1.5 MiB"."""
    number, unit = float(size), "B"
    for larger in ("KiB", "MiB", "GiB", "TiB"):
        if number < 1024:
            break
        number, unit = number / 1024, larger
    return f"{number:.0f} {unit}" if unit == "B" else f"{number:.1f} {unit}"


# ---- `penstock backup create`, `list`, `verify` and `prune`.

app = typer.Typer(help="Back up a cluster, and restore it.", no_args_is_help=True, rich_markup_mode=None)
NOTHING: tuple[Cell, ...] = (None,) * len(LostOffsets._fields)
COLUMNS = ("backup", "topics", "partitions", "groups", "bytes", "queues")
OLDER = "a version before 0.19 made it, so it may also lack keys of compacted topics, and outputs of programs"


@command(app, "create", "bootstrap", "timeout")
def create(  # noqa: PLR0913  the options of the command
    settings: Settings,
    place: Place,
    *,
    topics: Topics = None,
    rate: Rate = None,
    keep: Keep = None,
    keep_days: KeepDays = 0,
    keep_hours: KeepHours = 0,
    every: Annotated[
        str | None,
        typer.Option(
            metavar="TIME", help="Run until stopped, and begin a backup so often, as 5m. Failures are logged."
        ),
    ] = None,
    take_over: TakeOver = False,
    skip_missing: Annotated[
        bool, typer.Option("--skip-missing", help="Let readers skip the records that a tier has lost.")
    ] = False,
) -> int:
    """Back up topics, committed offsets of groups, queues, schemas, users, ACLs and limits.

    Only what PLACE does not have yet is written. The cluster stays in use. If it is interrupted, run it again. If PLACE
    is the nodes' tier.location, old records of topics with remote_storage may then leave the disks. If a partition
    cannot be read, the others are saved, and the exit code is 1. Exit code 10: the backup is made, but is no restore
    point, or lacks a named topic, or records that were trimmed meanwhile or that a tier has lost.

    \b
    Examples:
      penstock backup create /backups/main --keep 14
      penstock backup create s3://backups/main --every 5m --keep 3 --keep-hours 24 --keep-days 14
    """
    pace, every_ms = pace_of(rate), _every_option(every, is_for_once=take_over or skip_missing)
    kept = KeptBackups(keep or 1, keep_days, keep_hours) if keep or keep_days or keep_hours else None
    repository, has_warned = BackupRepository(place), False

    async def once(cluster: BackupAdmin) -> int:
        nonlocal has_warned
        job = BackupJob(cluster, repository, pace, now_ms, every_ms or 0)
        progress, bar = job.progress, ExitStack()

        def show_outcome() -> None:
            bar.close()
            for note in progress.notes:
                say(note)
            if job.manifest is not None:
                _warn_if_inexact(job.manifest)

        def show_created(manifest: BackupManifest) -> None:
            show_outcome()
            _show_created(settings, manifest, progress, is_service=every_ms is not None)
            if kept is not None and progress.is_overtaken:
                say("--keep keeps one more backup this time: the one before may have what this one lacks")

        with bar:
            bar.enter_context(
                ProgressBar(lambda: (progress.read_records, f"{size_text(progress.read_bytes)} read"), None)
            )
            run = _with_clock_check(job, job.run(topics or (), takes_over=take_over, skips_missing=skip_missing))
            pruned = await back_up(job, run, kept, on_made=show_created, on_failed=show_outcome)
        for line in _other_clusters(pruned.plan) if pruned is not None else ():
            say(line)
        if pruned and kept and not has_warned and (surplus := prune_job.surplus_warning(pruned.plan, kept)):
            has_warned = True
            say(surplus)
        return EXIT_OK if job.is_whole else EXIT_UNHEALTHY

    return with_cluster(settings, once) if every_ms is None else asyncio.run(repeat(settings, once, every_ms, place))


async def _with_clock_check(job: BackupJob, run: Awaitable[BackupManifest]) -> BackupManifest:
    manifest = await run
    await check_clock(job, manifest)
    return manifest


def _every_option(text: str | None, *, is_for_once: bool) -> int | None:
    """Parse --every, in ms. `is_for_once` says that an option was given which suits only a single backup."""
    if text is None:
        return None
    every_ms = parse_duration(text)
    if every_ms is None or every_ms < MIN_EVERY_MS:
        raise typer.BadParameter(f"{text!r} is not a duration of 1s or more, like 5m", param_hint="--every")
    if is_for_once:
        raise typer.BadParameter(
            "run it once with --take-over or --skip-missing, and then without", param_hint="--every"
        )
    return every_ms


def _show_created(settings: Settings, manifest: BackupManifest, progress: BackupProgress, *, is_service: bool) -> None:
    document = {**_document(manifest), "written_bytes": progress.written_bytes, "notes": progress.notes}
    document["lost"] = [one._asdict() for one in merged([*progress.lost, *progress.trimmed])]
    written = f"{counted(progress.written_objects, 'object')} ({size_text(progress.written_bytes)}) written"
    if is_service:
        show(settings, document, f"backup {manifest.name}: {written}")
        sys.stdout.flush()
    else:
        show(settings, document, OutputTable(COLUMNS, [_row(manifest)]), written)


def _other_clusters(plan: BackupExpiry) -> list[str]:
    """Return a line for each former cluster, and each topic of one, whose last backup no later one replaces."""
    clusters = (
        f"backup {name} is the latest of another cluster, so pruning keeps it and those before it"
        for name in plan.of_other_clusters[-NAMED:]
    )
    topics = (
        f"backup {name} stays, since no backup shows that topic {printable(topic)} was restored from it"
        for name, topic in [*plan.unrestored.items()][-NAMED:]
    )
    advice = "Restore from it, or if you need it no longer, run `backup create --take-over` once"
    return [f"{text}. {advice}" for text in (*clusters, *topics)]


def _wall_ms() -> int:
    return int(time.time() * 1000)


@command(app, "list")
def list_(settings: Settings, place: Place) -> int:
    """List backups, the oldest first.

    \b
    Example: penstock backup list /backups/main
    """

    async def once() -> int:
        repository = BackupRepository(place)
        manifests, damaged = await repository.manifests()
        for error in damaged:
            say(f"penstock: {error.name}: {error.problem}")
        for manifest in manifests:
            _warn_if_inexact(manifest)
        owner, holds = await repository.owner(), await repository.held()
        held = [one.name for one in manifests if one.name in holds]
        notes = [f"Backup {name} is never pruned; {holds[name]} says why." for name in held]
        latest = {one.clusters[0]: one.name for one in manifests if one.clusters}
        if len(latest) > 1:
            notes += [f"The latest backup of cluster {printable(uuid)} is {name}." for uuid, name in latest.items()]
        if owner is not None:
            notes.append(f"This location has the only copy of old records of cluster {owner}. Delete nothing by hand.")
        times = await times_of(repository, manifests)
        backups = [_document(one) | {"time": time_text(times[one.name].likely_ms)} for one in manifests]
        document = {"backups": backups, "tiers_of": owner, "held": held}
        show(settings, document, _list_table(settings, manifests, times), *notes)
        return EXIT_FAILED if damaged else EXIT_OK

    return asyncio.run(once())


@command(app, "verify")
def verify(settings: Settings, place: Place, *, name: VerifiedName = None, before: Before = None) -> int:
    """Read all objects of a backup, or of all backups, and name those that are damaged, with the offsets that are lost.

    Exit code 1 if there are any.

    \b
    Example: penstock backup verify s3://backups/main
    """
    search = before_option(before, name)

    async def once() -> int:
        async with pinned_verify_job(BackupRepository(place), name, search) as job:
            with ProgressBar(lambda: (job.read_bytes, f"{size_text(job.read_bytes)} read"), await job.open()):
                damaged = await job.run()
        for note in job.notes:
            say(note)
        intact = sorted(job.backups.keys() - {backup for one in damaged for backup in one.backups})
        document = {
            "backups": [*job.backups],
            "bytes": job.read_bytes,
            "damaged": [
                {"object": one.name, "problem": one.problem, "lost": [lost._asdict() for lost in one.lost]}
                for one, _ in damaged
            ],
            "newest_whole": intact[-1] if intact else None,
            **before_fields(search),
        }
        newest = f"damaged; the newest whole one is {intact[-1]}" if intact else "damaged; none is whole"
        summary = f"{counted(len(job.backups), 'backup')}, {size_text(job.read_bytes)}: " + (
            newest if damaged else "no damage"
        )
        show(settings, document, *([_damage_table(damaged)] if damaged else []), summary)
        return EXIT_FAILED if damaged else EXIT_OK

    return asyncio.run(once())


@command(app, "prune", "bootstrap", "timeout", "dry_run")
def prune(
    settings: Settings,
    place: Place,
    *,
    keep: Annotated[int, typer.Option("--keep", min=1, metavar="N", help="How many backups stay.", show_default=False)],
    keep_days: KeepDays = 0,
    keep_hours: KeepHours = 0,
) -> int:
    """Delete the backups that later ones have replaced, and what no other backup needs.

    The options count for each cluster and each topic by itself. If PLACE is a cluster's tier.location, that cluster
    is asked what it needs, and nothing is deleted without its answer.

    \b
    Example: penstock backup prune /backups/main --keep 14
    """

    repository, kept = BackupRepository(place), KeptBackups(keep, keep_days, keep_hours)

    async def once(cluster: BackupAdmin | None) -> int:
        names, objects, plan, _ = await prune_job.prune_all(
            repository, cluster, kept, _wall_ms(), validate_only=settings.dry_run
        )
        if cluster is not None and not settings.dry_run:
            await RunReporter(cluster, place).pruned("", is_done=True, has_tiers=True)
        for name, topic in [*plan.for_topics.items()][-NAMED:]:
            say(f"backup {name} stays for what it has of topic {printable(topic)}")
        for line in _other_clusters(plan):
            say(line)
        if surplus := prune_job.surplus_warning(plan, kept):
            say(surplus)
        verb = "would be deleted" if settings.dry_run else "deleted"
        text = f"{counted(len(names), 'backup')} and {counted(objects, 'object')} {verb}"
        show(settings, {"deleted": names, "objects": objects, "dry_run": settings.dry_run}, text)
        return EXIT_OK

    async def without_tiers() -> int | None:
        return await once(None) if await repository.owner() is None else None

    code = asyncio.run(without_tiers())
    return with_cluster(settings, once) if code is None else code


def _damage_table(damaged: Sequence[Damage]) -> OutputTable:
    """Return a row for each damaged object, or for each range of offsets that is lost with it."""
    rows: list[tuple[Cell, ...]] = []
    for one, backups in damaged:
        row = one.name, one.problem, ", ".join(backups)
        rows += [(*row, *lost) for lost in one.lost] or [(*row, *NOTHING)]
    return OutputTable(("object", "problem", "backups", *LostOffsets._fields), rows)


def _list_table(
    settings: Settings, manifests: Sequence[BackupManifest], times: Mapping[str, BackupTime]
) -> OutputTable:
    """Return the table of `list`. People get a column of true times if a name misleads; TSV keeps its columns."""
    cells = [time_cell(one.name, times[one.name]) for one in manifests]
    if settings.format is Format.TSV or not any(cells):
        return OutputTable(COLUMNS, [_row(one) for one in manifests])
    return OutputTable((*COLUMNS, "time"), [(*_row(one), cell) for one, cell in zip(manifests, cells, strict=True)])


def _row(manifest: BackupManifest) -> tuple[str | int, ...]:
    return tuple(_document(manifest)[column] for column in COLUMNS)


def _exactness(manifest: BackupManifest) -> dict[str, Any]:
    """Return the fields of a JSON document that say whether a backup is a restore point."""
    return {
        "restore_point": manifest.is_restore_point,
        "inexact": [OLDER] if manifest.inexact is None else [*manifest.inexact],
    }


def _warn_if_inexact(manifest: BackupManifest) -> None:
    if reasons := "; ".join(_exactness(manifest)["inexact"]):
        effect = "It may have parts of transactions, and exactly-once programs may repeat work after a restore"
        say(f"backup {manifest.name} is no restore point: {reasons}. {effect}")


def _document(manifest: BackupManifest) -> dict[str, Any]:
    return {
        "backup": manifest.name,
        "topics": len(manifest.topics),
        "partitions": sum(len(topic.partitions) for topic in manifest.topics),
        "groups": len({one.group for one in manifest.offsets}),
        "bytes": manifest.size,
        "queues": len(manifest.queues),
        "cluster": manifest.clusters[0] if manifest.clusters else None,
        **_exactness(manifest),
    }


# ---- `penstock backup restore`: brings a backup back into a cluster.


def restore(  # noqa: PLR0913  the options of the command
    settings: Settings,
    place: Place,
    *,
    name: Name = None,
    before: Before = None,
    topics: Topics = None,
    rename: Annotated[
        list[str] | None, typer.Option(metavar="OLD=NEW", help="Another name, without retention. Repeatable.")
    ] = None,
    config: Annotated[
        list[str] | None, typer.Option(metavar="KEY=VALUE", help="Another setting for all topics. Repeatable.")
    ] = None,
    replication_factor: Annotated[
        int | None, typer.Option(min=1, help="Default: as before, but at least 3, as far as they fit.")
    ] = None,
    metadata: Annotated[
        bool | None,
        typer.Option(
            "--metadata/--no-metadata",
            help="Users, ACLs, limits and schemas. Default: with all topics, but not what this cluster has "
            "deleted; with some topics, only schemas.",
        ),
    ] = None,
    queues: Annotated[
        bool, typer.Option("--queues/--no-queues", help="The queues of the restored topics, with their open jobs.")
    ] = True,
    skip_existing: Annotated[bool, typer.Option("--skip-existing", help="Leave out topics that exist.")] = False,
    skip_groups: Annotated[
        list[str] | None, typer.Option(metavar="PATTERN", help="Leave out the offsets of these groups. Repeatable.")
    ] = None,
    skip_damaged: Annotated[
        bool, typer.Option("--skip-damaged", help="Restore the rest of a damaged backup, and list what it has lost.")
    ] = False,
    ignore_schema_ids: Annotated[
        bool, typer.Option("--ignore-schema-ids", help="Restore records whatever their schema ids mean here.")
    ] = False,
    attach: Annotated[
        bool, typer.Option("--attach", help="Copy no record of a tier: the cluster reads them from PLACE.")
    ] = False,
    take_over: TakeOver = False,
    rate: Rate = None,
) -> int:
    """Restore topics with their records at the same offsets, and all else that a backup has.

    What exists is never changed. Stop the topics' groups first. If it is interrupted, run it again. Producers can write
    to the topics when all is complete. Exit code 10: all is restored but what the output names, such as what a
    damaged backup has lost, or topics that only earlier backups have.

    \b
    Examples:
      penstock backup restore /backups/main
      penstock backup restore s3://backups/main --before 2026-01-31T14:00Z --rename orders=orders-old
      penstock backup restore s3://backups/main --attach --take-over
    """
    if take_over and not attach:
        raise typer.BadParameter(
            "it needs --attach; a restore that copies takes nothing over", param_hint="--take-over"
        )
    renames, changes = pairs_option(rename, "--rename"), pairs_option(config, "--config")
    options = RestoreOptions(
        topics=topics or (),
        renames=renames,
        config=changes,
        replication_factor=replication_factor,
        with_metadata=not (topics or renames) if metadata is None else metadata,
        skips_existing=skip_existing,
        skips_damaged=skip_damaged,
        with_queues=queues,
        skipped_groups=skip_groups or (),
        attaches=attach,
        takes_over=take_over,
        forces_access=bool(metadata),
        with_needed_schemas=metadata is None,
        ignores_schema_ids=ignore_schema_ids,
        may_lose_events=settings.yes,
    )
    pace, search = pace_of(rate), before_option(before, name)

    async def once(cluster: BackupAdmin) -> int:
        repository = BackupRepository(place)
        job = RestoreJob(cluster, repository, pace, now_ms)
        said: list[str] = []

        def say_now(text: str) -> None:
            said.append(text)
            say(text)

        job.say = say_now
        choose = partial(job.find_backup, name, options, validate_only=settings.dry_run, before=search)
        manifest = await _run_restore(job, repository, choose, options, validate_only=settings.dry_run)
        result = job.result
        for note in result.notes:
            say(note)
        counts = counted(len(result.topics), "topic")
        counts += f", {counted(len(result.queues), 'queue')}" if result.queues else ""
        counts += f" and the offsets of {counted(result.groups, 'group')}"
        verb = "could be restored" if settings.dry_run else "restored"
        document = {
            "backup": manifest.name,
            **_exactness(manifest),
            "topics": result.topics,
            "groups": result.groups,
            "queues": result.queues,
            "notes": [*said, *result.notes],
            "lost": [one._asdict() for one in result.lost],
            "lacks_metadata": result.lacks_metadata,
            "lost_queues": result.lost_queues,
            "added": result.added,
            "left_out": result.left_out,
            **before_fields(search),
            "dry_run": settings.dry_run,
        }
        tables = [OutputTable(LostOffsets._fields, result.lost)] if result.lost else []
        lines = [f"{counts} {verb} from backup {manifest.name}", *added_lines(result.added), *_losses(result)]
        show(settings, document, *lines, *tables)
        return EXIT_OK if result.is_whole else EXIT_UNHEALTHY

    return with_cluster(settings, once)


async def _run_restore(
    job: RestoreJob,
    repository: BackupRepository,
    choose: Callable[[], Awaitable[BackupManifest]],
    options: RestoreOptions,
    *,
    validate_only: bool,
) -> BackupManifest:
    """Choose the backup, and restore it under a pin. A dry run writes none."""
    async with AsyncExitStack() as stack:
        manifest = await (
            choose() if validate_only else stack.enter_async_context(pins.reading_chosen(repository, choose))
        )
        _warn_if_inexact(manifest)
        total = sum(one.end - one.log_start for topic in manifest.topics for one in topic.partitions)
        with ProgressBar(lambda: (job.result.records, f"{job.result.records:,} records"), total):
            await job.run(manifest, options, validate_only=validate_only)
    return manifest


def added_lines(added: Mapping[str, Sequence[str]]) -> list[str]:
    """Return a line for each thing that a restore or a mirror adds. `added` has their names by the key of the kind."""
    return [f"+ {kind.name}: {printable(name)}" for kind in STATE_KINDS for name in added.get(kind.key, ())]


def _losses(result: RestoreProgress) -> list[str]:
    """Return a line for each kind of data that the damaged backup has lost. A table of the offsets follows them."""
    metadata = ["Lost, and not restored: users, ACLs, limits and schemas"] if result.lacks_metadata else []
    queues = [f"Lost, and not restored: which jobs of queue {name!r} are done" for name in result.lost_queues]
    return [*metadata, *queues, *(["Lost, and not restored: the records at these offsets"] if result.lost else [])]


def register_restore(app: typer.Typer) -> None:
    """Add the command to `penstock backup`."""
    command(app, "restore", "bootstrap", "timeout", "dry_run", "yes")(restore)


def pairs_option(texts: list[str] | None, option: str) -> dict[str, str]:
    """Read a repeated option of the form KEY=VALUE."""
    pairs = dict[str, str]()
    for text in texts or ():
        key, equals, value = text.partition("=")
        if not (key and equals and value) or key in pairs:
            raise typer.BadParameter(f"{text!r} is not KEY=VALUE, or is there twice", param_hint=option)
        pairs[key] = value
    return pairs


register_restore(app)
register_unregister(app)
