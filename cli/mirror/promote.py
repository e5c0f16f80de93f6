"""`penstock mirror promote`: ends the mirroring of topics, and makes the copies in this cluster writable.

Normally it first copies the remaining records from the source cluster. With --force it fails over without the source.
"Here" is the target cluster. `late` holds a warning for each topic that has, or may have, records only at the source.
A mirror locks the schema registry here against new schemas, and --schemas "releases" that lock.
"""

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Any

import typer

from penstock.cli.common.arguments import Names, confirm
from penstock.cli.common.output import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_UNHEALTHY,
    OutputTable,
    printable,
    say,
    show,
    show_json,
    table_lines,
)
from penstock.cli.mirror.clusters import OpenSource, open_source, with_target
from penstock.cli.mirror.lock_schemas import NO_REGISTRY, lacks_registry
from penstock.cli.mirror.loss_text import loss_document, loss_statement, loss_table
from penstock.cli.mirror.mirror import ExcludedGroups, Groups, groups_option
from penstock.cli.mirror.move_group import ClientAddresses
from penstock.cli.mirror.preview_text import listed
from penstock.cli.mirror.source_options import GivenSource, SourceOptions, with_source
from penstock.cli.settings import Format, Settings, command
from penstock.mirror.acls import promotion_notes
from penstock.mirror.errors import MirrorError, PromotionRefusedError
from penstock.mirror.failover import ForcedPromotion, ForcedPromotionJob
from penstock.mirror.promotion import QUIET_MS, Promotion, PromotionJob, PromotionOptions
from penstock.mirror.schemas import release_schemas
from penstock.mirror.source import MirrorSource
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TargetTopic, copies_of, missing_topics, selections_of, uncopied_topics
from penstock.protocol.errors import PenstockError
from penstock.protocol.wording import counted

LONGEST_QUIET_S = 3_600
NAMES_SHOWN = 5


@dataclass(frozen=True, slots=True)
class _Choice:
    """The topics to promote, and whether the schema registry is promoted too."""

    topics: Sequence[str]
    every: bool
    schemas: bool | None
    """True promotes the schema registry too. None only copies the schemas, and with False they are not even copied."""

    async def names(self, target: MirrorTarget) -> Sequence[str]:
        return [one.name for one in await target.list_mirrors()] if self.every else self.topics


@with_source
def promote(  # noqa: PLR0913  the options of the command
    settings: Settings,
    given: GivenSource,
    topics: Names = None,
    *,
    every: Annotated[bool, typer.Option("--all", help="All mirrored topics.")] = False,
    schemas: Annotated[
        bool | None,
        typer.Option(
            "--schemas/--no-schemas",
            help="Let the registry here take new schemas too; or copy none, as `run --no-schemas`.",
            show_default=False,
        ),
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Without the source. Records may be missing.")] = False,
    groups: Annotated[
        bool, typer.Option("--groups/--no-groups", help="Copy the offsets of consumer groups a last time.")
    ] = True,
    group: Groups = None,
    exclude_group: ExcludedGroups = None,
    users: Annotated[
        bool, typer.Option("--users/--no-users", help="After `run --users`, copy users and ACLs a last time.")
    ] = True,
    quiet_time: Annotated[
        float | None, typer.Option(metavar="SECONDS", help="For so long the source must not grow. Default: 10.")
    ] = None,
) -> int:
    """Copy the rest of mirrored topics, and make them writable. Stop their producers at the source first.

    It promotes all the named topics, or says why not yet. It cannot be undone. If it is interrupted, run it again. Exit
    code 10: they are promoted, but the source has records or queues that are not here. --force is for a source that is
    lost: it says what may be missing, and asks.

    \b
    Examples:
      penstock mirror promote orders --from-kafka kafka-1:9092 --dry-run
      penstock mirror promote --all --schemas --from site-a:9092
      penstock mirror promote --all --schemas --force
    """
    if (topics and every) or not (topics or every or schemas):
        raise typer.BadParameter("name the topics, or use --all")
    if quiet_time is not None and not 0 <= quiet_time <= LONGEST_QUIET_S:
        raise typer.BadParameter(f"must be from 0 to {LONGEST_QUIET_S}", param_hint="--quiet-time")
    choice = _Choice(list(dict.fromkeys(topics or ())), every, schemas)
    if force:
        if quiet_time is not None or not groups or group or exclude_group:
            raise typer.BadParameter("--quiet-time and the options for groups do not apply to --force")
        return _force(settings, choice)
    options = PromotionOptions(
        quiet_ms=QUIET_MS if quiet_time is None else int(quiet_time * 1000),
        patience_ms=int(settings.timeout_s * 1000),
        with_groups=groups,
        validate_only=settings.dry_run,
        groups=groups_option(group, exclude_group, with_groups=groups),
        with_users=users,
    )
    source = given.resolve()
    return with_target(settings, lambda target: _promote(settings, source, target, choice, options))


# ---- A planned promotion, while the source is reachable.


async def _promote(
    settings: Settings, given: SourceOptions, target: MirrorTarget, choice: _Choice, options: PromotionOptions
) -> int:
    names, present = await choice.names(target), await target.topics()
    addresses = await ClientAddresses.of(target)  # ask first: a later failure would hide the end offsets
    async with open_source(settings, given, target, with_schemas=choice.schemas is not False) as source:
        job = PromotionJob(source.records, target, options, say, source.schemas)
        try:
            if choice.schemas is not False:
                await _check_registry(source, target)
            if choice.schemas and source.schemas is not None:  # without topics, the job has no steps
                await (job.check_schemas() if settings.dry_run else source.schemas.copy())
            await job.run(names)
        except PromotionRefusedError as error:
            _show_refusal(settings, error)
            return EXIT_FAILED
        except BaseException:
            _report_partial_promotion(list(job.result.ends))
            raise
        if choice.every and not source.is_target:
            with contextlib.suppress(MirrorError):  # the topics are promoted, even if this fails
                await _note_uncopied(source.records, present, job.result)
    result = job.result
    promoted = sorted(set(names) - set(result.not_mirrored))
    result.notes += await _write_denials(target, promoted)
    try:
        was_locked = await _release(settings, target, choice)
    except PenstockError:
        _report_partial_promotion(list(result.ends), result.late)
        raise
    _show_promotion(settings, result, promoted, was_locked, addresses)
    return EXIT_UNHEALTHY if result.late else EXIT_OK


async def _write_denials(target: MirrorTarget, promoted: Sequence[str]) -> list[str]:
    """Name the ACLs that stop producers here, such as the one that has stopped them at the source."""
    try:
        return promotion_notes(await target.list_acls(), promoted) if promoted else []
    except PenstockError:  # the topics are promoted, even if this user may not list ACLs
        return []


async def _check_registry(source: OpenSource, target: MirrorTarget) -> None:
    """Refuse if the source's schemas cannot be copied: its last records may need new ones (replication rule 67)."""
    if await lacks_registry(source, target):
        advice = "If that registry is gone, run `penstock mirror promote --schemas --force` first"
        raise PromotionRefusedError([f"{NO_REGISTRY}. {advice}"])


async def _note_uncopied(source: MirrorSource, present: Mapping[str, TargetTopic], result: Promotion) -> None:
    """Report the source's topics that have no copy here, which --all leaves behind.

    If an unrelated topic here has the same name, programs would not notice that records are missing.
    """
    cluster = await source.outline(lambda _: True)
    uncopied = uncopied_topics(cluster, present)
    # `is_of_service` marks the state of a service at the source, which is copied only on request.
    name_clashes = [name for name in uncopied if name in present and not cluster.topics[name].is_of_service]
    # These are the uncopied topics that a mirror was told to copy.
    selected = missing_topics(cluster, present, selections_of(copies_of(cluster, present.values())))
    if selected := [name for name in selected if name not in present]:
        result.late.append(f"the source also has {_some(selected, 'topic')}, of which there is no copy here yet")
    if unselected := [name for name in uncopied if name not in present and name not in selected]:
        result.notes.append(f"the source also has {_some(unselected, 'topic')}, of which there is no copy here")
    if name_clashes:
        result.late.append(
            f"the source also has {_some(name_clashes, 'topic')}: what has that name here is no copy of it"
        )


def _report_partial_promotion(promoted: Sequence[str], late: Sequence[str] = ()) -> None:
    if promoted:
        say(f"promoted before the failure: {', '.join(sorted(promoted))}. Run the same command again for the rest")
    for sentence in late:
        say(printable(sentence))


async def _release(settings: Settings, target: MirrorTarget, choice: _Choice) -> bool | None:
    """Unlock the schema registry. Return whether it was locked, or None if that was not requested."""
    if not choice.schemas:
        return None
    return not settings.dry_run and await release_schemas(target)


def _registry_lines(settings: Settings, was_locked: bool | None) -> list[str]:
    if was_locked is None:
        return []
    if settings.dry_run:
        return ["The schema registry would take new schemas."]
    return ["The schema registry takes new schemas now." if was_locked else "The schema registry was not locked."]


def _show_refusal(settings: Settings, error: PromotionRefusedError) -> None:
    if settings.is_json:
        failure = {"reason": "PROMOTION_REFUSED", "message": str(error), "metadata": {}}
        show_json({"error": failure, "reasons": list(error.reasons)})
    else:
        say("\n".join(listed("penstock: no topic was promoted", error.reasons)[1:]))  # without its leading empty line


def _show_promotion(
    settings: Settings, result: Promotion, promoted: Sequence[str], was_locked: bool | None, addresses: ClientAddresses
) -> None:
    document = {
        "promoted": promoted,
        "ends": dict(sorted(result.ends.items())),
        "not_mirrored": result.not_mirrored,
        "groups": result.groups,
        "schemas_released": bool(was_locked),
        "notes": result.notes,
        "late": result.late,
        **addresses.document(),
        "dry_run": settings.dry_run,
    }
    rows = [(name, index, end) for name, ends in sorted(result.ends.items()) for index, end in enumerate(ends)]
    parts: list[OutputTable | str] = [OutputTable(("topic", "partition", "end"), rows), ""] if rows else []
    if result.groups:
        parts.append(printable(f"The offsets of {_some(result.groups, 'group')} were copied."))
    parts += _outcome_lines(settings, promoted, result.not_mirrored, was_locked, addresses)
    show(settings, document, *parts, *listed("To know", result.notes))
    if not settings.is_json:
        for sentence in result.late:
            say(f"penstock: {printable(sentence)}")


def _outcome_lines(
    settings: Settings,
    promoted: Sequence[str],
    writable: Sequence[str],
    was_locked: bool | None,
    addresses: ClientAddresses,
) -> list[str]:
    lines = _registry_lines(settings, was_locked)
    if writable:
        lines.append(f"Not mirrored, and writable already: {_some(writable, 'topic')}.")
    if promoted and settings.dry_run:
        lines.append(f"Nothing was changed; {_some(promoted, 'topic')} could be promoted.")
    elif promoted:
        lines += [f"Promoted {_some(promoted, 'topic')}. Start producers with these addresses:", *addresses.lines()]
    elif not writable and was_locked is None:
        lines.append("No topic is mirrored.")
    return lines


def _some(names: Sequence[str], noun: str) -> str:
    if len(names) > NAMES_SHOWN:
        return counted(len(names), noun)
    return f"{noun}{'s' * (len(names) > 1)} {', '.join(names)}"


# ---- A forced promotion, without the source.


def _force(settings: Settings, choice: _Choice) -> int:
    """Promote without the source. The confirmation comes between two event loops, so that Ctrl-C can end it."""
    # `look` makes a dry run and keeps its result in `seen`. After the confirmation, `act` promotes.
    seen = ForcedPromotion()
    names: Sequence[str] = ()

    async def look(target: MirrorTarget) -> int:
        nonlocal seen, names
        names = await choice.names(target)
        seen = await ForcedPromotionJob(target, int(settings.timeout_s * 1000), say).run(names, validate_only=True)
        seen.notes += await _write_denials(target, _topics_of(seen))
        if settings.dry_run:
            _show_forced(settings, seen, await _release(settings, target, choice), await ClientAddresses.of(target))
        return EXIT_OK

    async def act(target: MirrorTarget) -> int:
        job = ForcedPromotionJob(target, int(settings.timeout_s * 1000), say)
        addresses = await ClientAddresses.of(target)  # ask first: a later failure would hide the result
        try:
            await job.run(names)
            was_locked = await _release(settings, target, choice)
        except MirrorError, PenstockError:
            _report_partial_promotion(job.result.promoted)
            raise
        job.result.notes += await _write_denials(target, job.result.promoted)
        _show_forced(settings, job.result, was_locked, addresses)
        return EXIT_OK

    if (code := with_target(settings, look)) != EXIT_OK or settings.dry_run:
        return code
    if seen.partitions:
        say("\n".join([*table_lines(loss_table(seen, exact=False)), *loss_statement(seen), ""]))
        confirm(settings, f"Promote {_some(_topics_of(seen), 'topic')} without the source?")
    elif choice.schemas:
        confirm(settings, "Promote the schema registry without the source? Its newest schemas may be missing.")
    return with_target(replace(settings, changes=False), act)  # `look` has already printed which cluster this is


def _topics_of(result: ForcedPromotion) -> list[str]:
    return sorted({one.partition.topic for one in result.partitions})


def _show_forced(
    settings: Settings, result: ForcedPromotion, was_locked: bool | None, addresses: ClientAddresses
) -> None:
    promoted = _topics_of(result)
    document: dict[str, Any] = {
        "promoted": promoted,
        "partitions": loss_document(result),
        "not_mirrored": result.not_mirrored,
        "schemas_released": bool(was_locked),
        "notes": result.notes,
        **addresses.document(),
        "forced": True,
        "dry_run": settings.dry_run,
    }
    parts: list[OutputTable | str] = []
    if result.partitions:
        parts = [loss_table(result, exact=settings.format is Format.TSV), *loss_statement(result), ""]
    show(settings, document, *parts, *_outcome_lines(settings, promoted, result.not_mirrored, was_locked, addresses))


def register(app: typer.Typer) -> None:
    """Add the command to `penstock mirror`."""
    command(app, "promote", "bootstrap", "timeout", "dry_run", "yes")(promote)
