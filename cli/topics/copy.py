"""`penstock topic copy`: copies a topic into one with another number of partitions, and keeps each key's order."""

import asyncio
import signal
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from hashlib import blake2b
from typing import Annotated, Any, cast

import typer

from penstock.backup.calls.leaders import has_retention
from penstock.backup.copies.denials import lacking_denials, with_origins
from penstock.backup.copies.retention import has_overdue
from penstock.backup.plans.acl_text import acl_command_line, kept_note
from penstock.cli.common.arguments import COMPRESSIONS, confirm
from penstock.cli.common.output import EXIT_INTERRUPTED, EXIT_OK, EXIT_UNHEALTHY, OutputTable, ask, say, show
from penstock.cli.common.terminal import ProgressBar
from penstock.cli.copying.copier import TopicCopier, find_target
from penstock.cli.copying.gaps import GROUP_PREFIX, CopyGaps, lost_in
from penstock.cli.settings import Format, Settings, command
from penstock.cli.topics.deletions import DeletionEstimate
from penstock.client import (
    AccessDeniedError,
    Acl,
    AclFilter,
    Admin,
    CommittedOffset,
    Consumer,
    Producer,
    TopicDescription,
    TopicPartition,
    UnknownGroupError,
)
from penstock.client.clock import SystemClock
from penstock.client.consumer.end_offsets import EndOffsetTracker
from penstock.client.consumer.unread import partition_names
from penstock.client.producer.options import CompressionName
from penstock.protocol.printable import command_line
from penstock.protocol.retention_limits import WRONG_STATES, loses_events
from penstock.protocol.tombstones import may_outlast_tombstones

_SHOWN_NAME = 100
"""How many characters of a topic's name go into the group's name, which may have at most 249."""
_SHOWN_DENIALS = 10
"""For how many denials a refusal has the command."""


@dataclass(frozen=True, slots=True)
class TopicCopyEndpoints:
    """The source and the target of a copy."""

    source: TopicDescription
    target: TopicDescription

    @property
    def name(self) -> str:
        """The copy's group id and transactional id. It differs for other topics with the same names."""
        ids = blake2b(self.source.topic_id + self.target.topic_id, digest_size=6).hexdigest()
        return f"{GROUP_PREFIX}{self.source.name[:_SHOWN_NAME]}.{self.target.name[:_SHOWN_NAME]}.{ids}"


def copy(
    settings: Settings,
    source: Annotated[str, typer.Argument(metavar="FROM", help="The topic to read.", show_default=False)],
    target: Annotated[str, typer.Argument(metavar="TO", help="The topic to write.", show_default=False)],
    *,
    partitions: Annotated[
        int | None, typer.Option(min=1, help="Partitions of TO, if it is created. Default: as many as FROM has.")
    ] = None,
    follow: Annotated[bool, typer.Option("--follow", help="Go on with new records until stopped.")] = False,
    compression: Annotated[str, typer.Option(help="none, gzip, snappy, lz4 or zstd.")] = "lz4",
) -> int:
    """Copy a topic into another one, usually with more partitions. The records of each key stay in order.

    After an interruption, run the same command again: it goes on where it was. TO is created with the settings of FROM
    if it does not exist, and gets the ACLs that deny something on FROM. Exit code 10: records were deleted before they
    were copied, or an open transaction has held the copy up for --timeout.

    \b
    Example: penstock topic copy orders orders-12 --partitions 12
    """
    if source == target:
        raise typer.BadParameter("a topic cannot be copied into itself: name another one", param_hint="TO")
    if compression not in COMPRESSIONS:
        raise typer.BadParameter(f"{compression!r} is not one of {', '.join(COMPRESSIONS)}", param_hint="--compression")

    async def once(admin: Admin) -> int:
        source_topic = await admin.describe_topic(source)
        destination = await find_target(admin, source_topic, target, partitions, validate_only=True)
        for note in destination.notes:
            say(note)
        endpoints = TopicCopyEndpoints(source_topic, destination.topic)
        if destination.is_new or not await _committed(admin, endpoints):
            await _prepare(settings, admin, endpoints, is_new=destination.is_new)
        if settings.dry_run:
            remaining = await _parts(admin, endpoints)
            lost = (await _gaps(admin, endpoints)).count
            _show(settings, endpoints, _length(remaining), lost, is_complete=False)
            return EXIT_OK
        if destination.is_new:
            created = await find_target(admin, source_topic, target, partitions, validate_only=False)
            endpoints = TopicCopyEndpoints(source_topic, created.topic)
        return await _copy(settings, admin, endpoints, cast("CompressionName", compression), follow=follow)

    try:
        return ask(settings, once)
    except asyncio.CancelledError:  # by a second signal
        return _interrupted()


def register(app: typer.Typer) -> None:
    """Add the command to `penstock topic`."""
    command(app, "copy", "bootstrap", "timeout", "dry_run", "yes")(copy)


async def _prepare(settings: Settings, admin: Admin, endpoints: TopicCopyEndpoints, *, is_new: bool) -> None:
    """Ask the questions of a copy that has not begun, and then give its target the denials."""
    if not (is_new or settings.dry_run):
        await _check_untouched(settings, admin, endpoints)
        await _check_retention(settings, admin, endpoints)
    await _keep_denials(settings, admin, endpoints.source.name, endpoints.target.name)


async def _check_retention(settings: Settings, admin: Admin, endpoints: TopicCopyEndpoints) -> None:
    """Ask before copying into a topic whose retention deletes at once what the source keeps, or ever its events."""
    source, target = endpoints.source, endpoints.target
    if loses_events(asdict(source.config), asdict(target.config)):
        text = f"{target.name} deletes or compacts records that {source.name} keeps, so {WRONG_STATES}."
        confirm(settings, f"{text} Copy nevertheless?")
        return
    # A share of the target's bytes for each of the source's partitions.
    share = -(-target.config.retention_bytes * len(target.partitions) // len(source.partitions))
    limited = replace(source.config, cleanup_policy="delete", retention_bytes=share, mirror="", restoring="")
    limited = replace(limited, retention_ms=None, finished_retention_ms=None)
    is_too_small = "delete" in target.config.cleanup_policy and (
        (await DeletionEstimate.of(admin, replace(source, config=limited))).deletes_any
    )
    if is_too_small or await has_overdue(admin, source.name, target.config, SystemClock().wall_ms()):
        text = f"The retention of {target.name} would at once delete records of {source.name}, unless you raise it."
        confirm(settings, f"{text} Copy nevertheless?")


async def _keep_denials(settings: Settings, admin: Admin, source: str, target: str) -> None:
    of_source = await _denials_of(admin, source)
    of_target: list[Acl] = []
    if of_source:
        with suppress(AccessDeniedError):  # then all count as lacking
            of_target = await _denials_of(admin, target)
    lacking = lacking_denials(of_source, of_target, [(source, target)])
    if lacking and not settings.dry_run:
        try:
            await admin.add_acls(lacking)
        except AccessDeniedError as error:
            commands = " && ".join(acl_command_line("add", acl) for acl in lacking[:_SHOWN_DENIALS])
            text = f"{target} needs the denials of {source}, and {error.message}"
            advice = f"Let an administrator run the copy, or first `{commands}`"
            raise AccessDeniedError(error.reason, f"{text}. {advice}", error.metadata) from None
    for acl in lacking:
        say(kept_note(acl))


async def _denials_of(admin: Admin, topic: str) -> list[Acl]:
    """Return the denials that can decide on a topic. Who may read or write it may ask for them."""
    denials = AclFilter(resource_type="topic", denies=True, affecting=True)
    return [acl for name in with_origins(topic) for acl in await admin.list_acls(replace(denials, resource_name=name))]


async def _check_untouched(settings: Settings, admin: Admin, endpoints: TopicCopyEndpoints) -> None:
    """Ask before copying into a topic with records that this copy has not written, as they might be duplicated."""
    name = endpoints.target.name
    starts = await admin.list_offsets(name, "earliest")
    ends = await admin.list_offsets(name, "latest", isolation="read_uncommitted")
    if any(start.offset < end.offset for start, end in zip(starts, ends, strict=False)):  # it may have grown
        confirm(
            settings, f"{name} has records that no known copy of {endpoints.source.name} wrote. Add the copy to them?"
        )


async def _copy(
    settings: Settings, admin: Admin, endpoints: TopicCopyEndpoints, compression: CompressionName, *, follow: bool
) -> int:
    timeout_ms = int(settings.timeout_s * 1000)
    producer = Producer(
        settings.servers(),
        transactional_id=endpoints.name,
        compression=compression,
        delivery_timeout_ms=timeout_ms,
        address_map=settings.addresses,
    )
    consumer = Consumer(
        settings.servers(),
        group=endpoints.name,
        topics=endpoints.source.name,
        instance_id=endpoints.name,  # the next run need not wait for a session timeout
        client_id="penstock-copy",
        isolation="read_committed",
        auto_commit=False,
        request_timeout_ms=timeout_ms,
        address_map=settings.addresses,
    )
    async with producer:  # opened first, because that ends an open transaction of an earlier run
        committed = await _committed(admin, endpoints)
        gaps = await (_gaps if committed else _begin)(admin, endpoints)
        if stale := await _behind_tombstones(settings, endpoints.source, committed):
            _show(settings, endpoints, 0, gaps.count, is_complete=False)
            say(f"penstock: {_may_lack_tombstones(endpoints, stale)}")
            return EXIT_UNHEALTHY
        parts = await _parts(admin, endpoints)
        async with consumer:
            copier = TopicCopier(consumer, producer, endpoints.source.name, endpoints.target.name, parts, gaps)
            _on_signals(copier.stop)
            with ProgressBar(lambda: (copier.passed, f"{copier.copied:,} copied"), _length(parts)):
                await copier.run(follows=follow, patience_s=settings.timeout_s)
    _show(settings, endpoints, copier.copied, gaps.count, is_complete=copier.is_complete)
    lacks = [*_lacks(endpoints, copier)]
    for line in lacks:
        say(f"penstock: {line}")
    if not (copier.is_done or copier.held_up or follow):
        return _interrupted()
    return EXIT_UNHEALTHY if lacks else EXIT_OK


async def _behind_tombstones(
    settings: Settings, source: TopicDescription, committed: Mapping[int, CommittedOffset]
) -> list[TopicPartition]:
    """Return the partitions in which a tombstone may have expired while the copy stood still before it."""
    now_ms, kept_ms = int(time.time() * 1000), source.config.delete_retention_ms
    paused = {
        TopicPartition(source.name, at): one.offset
        for at, one in committed.items()
        if one.offset > 0 and may_outlast_tombstones(now_ms - one.commit_time_ms, kept_ms)
    }
    if not paused:
        return []
    timeout_ms = int(settings.timeout_s * 1000)
    async with Consumer(settings.servers(), request_timeout_ms=timeout_ms, address_map=settings.addresses) as consumer:
        progress = await EndOffsetTracker.of(consumer).progress(paused)
    return [one for one, now in progress.items() if now.tombstones_below > paused[one]]


def _may_lack_tombstones(endpoints: TopicCopyEndpoints, partitions: list[TopicPartition]) -> str:
    """A leader does not say whether what has expired were tombstones, or markers of transactions."""
    accept = command_line("penstock group seek", endpoints.name, options="--to +0")
    cause = f"compaction may have removed tombstones in {partition_names(partitions)} since the last run"
    advice = f"Delete {endpoints.target.name}, and copy again. If no key was deleted, go on after `{accept}`"
    return f"{cause}, so deleted keys would stay. {advice}"


def _lacks(endpoints: TopicCopyEndpoints, copier: TopicCopier) -> Iterator[str]:
    """Yield why the copy is not complete, other than by an interruption, and what to do."""
    source, target = endpoints.source.name, endpoints.target.name
    if count := copier.gaps.count:
        accept = command_line("penstock group seek", endpoints.name, options="--to +0")
        lost = f"{count:,} offset{'s' * (count != 1)} of {source}"
        yield f"{target} lacks {lost}, deleted before the copy got there. To accept that: `{accept}`"
    for doubt in copier.doubts:
        yield f"{doubt}. Delete {target}, and copy again while {source} is less busy"
    if copier.held_up:
        advice = "Run the same command again when it has ended; `penstock transaction list` shows it"
        yield f"an open transaction in {partition_names(copier.held_up)} holds the rest back. {advice}"


def _interrupted() -> int:
    say("penstock: interrupted; run the same command again to go on")
    return EXIT_INTERRUPTED


def _on_signals(stop: Callable[[], None]) -> None:
    """Stop gracefully at the first signal, and at once at the second."""
    loop, task = asyncio.get_running_loop(), cast("asyncio.Task[Any]", asyncio.current_task())
    signals = (signal.SIGINT, signal.SIGTERM)

    def first() -> None:
        stop()
        for number in signals:
            loop.add_signal_handler(number, task.cancel)

    for number in signals:
        loop.add_signal_handler(number, first)


async def _committed(admin: Admin, endpoints: TopicCopyEndpoints) -> dict[int, CommittedOffset]:
    """Return how far the copy is in each partition. The result is empty if the copy has not begun."""
    try:
        offsets = await admin.group_offsets(endpoints.name)
    except UnknownGroupError:
        return {}
    return {partition.partition: committed for partition, committed in offsets.items()}


async def _starts(admin: Admin, endpoints: TopicCopyEndpoints) -> dict[int, int]:
    return {one.partition: one.offset for one in await admin.list_offsets(endpoints.source.name, "earliest")}


async def _begin(admin: Admin, endpoints: TopicCopyEndpoints) -> CopyGaps:
    """Commit the starts of the source's partitions for a new copy."""
    name, starts = endpoints.source.name, await _starts(admin, endpoints)
    await admin.alter_offsets(endpoints.name, {TopicPartition(name, at): start for at, start in starts.items()})
    return CopyGaps({}, starts if has_retention(endpoints.source) else {})


async def _gaps(admin: Admin, endpoints: TopicCopyEndpoints) -> CopyGaps:
    """Return the gaps that a copy has so far. A partition without an offset was added later, so it began at 0."""
    committed = await _committed(admin, endpoints)
    starts = await _starts(admin, endpoints) if committed else {}
    return CopyGaps(starts | {at: lost_in(one.metadata) for at, one in committed.items()}, {})


async def _parts(admin: Admin, endpoints: TopicCopyEndpoints) -> dict[int, range]:
    """Return the range of offsets that is left to copy of each partition, up to its high watermark."""
    committed, starts = await _committed(admin, endpoints), await _starts(admin, endpoints)
    latest = await admin.list_offsets(endpoints.source.name, "latest", isolation="read_uncommitted")
    ends = {one.partition: one.offset for one in latest}
    # An offset below the start stays, so that the copy meets the gap.
    begins = {at: committed[at].offset if at in committed else start for at, start in starts.items()}
    return {at: range(begin, max(begin, ends[at])) for at, begin in begins.items()}


def _length(parts: Mapping[int, range]) -> int:
    return sum(map(len, parts.values()))


def _show(settings: Settings, endpoints: TopicCopyEndpoints, records: int, lost: int, *, is_complete: bool) -> None:
    names = (endpoints.source.name, endpoints.target.name)
    counts = [len(one.partitions) for one in (endpoints.source, endpoints.target)]
    labels = [f"{name} ({count} partition{'s' * (count != 1)})" for name, count in zip(names, counts, strict=True)]
    verb = "could copy up to" if settings.dry_run else "copied"
    document = {"source": names[0], "target": names[1], "records": records, "lost_offsets": lost}
    document |= {"is_complete": is_complete, "dry_run": settings.dry_run}
    table = OutputTable(("source", "target", "records"), [(*names, records)])
    line = f"{verb} {records:,} record{'s' * (records != 1)} from {labels[0]} to {labels[1]}"
    show(settings, document, table if settings.format is Format.TSV else line)
