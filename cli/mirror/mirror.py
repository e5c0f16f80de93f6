"""`penstock mirror run`: copies topics from a Kafka or Penstock cluster (the source) to this one (the target).

Records keep their offsets, and new ones are copied until the command is stopped. --dry-run shows what would be copied.
"""

from dataclasses import replace
from typing import Annotated

import typer

from penstock.cli.common.arguments import bytes_option
from penstock.cli.common.output import EXIT_FAILED, EXIT_INTERRUPTED, EXIT_OK, say, show_json
from penstock.cli.mirror.clusters import OpenSource, open_source, with_target
from penstock.cli.mirror.lock_schemas import NO_REGISTRY, lacks_registry
from penstock.cli.mirror.preview_text import show_preview
from penstock.cli.mirror.progress import show_progress
from penstock.cli.mirror.refusals import watch_credentials
from penstock.cli.mirror.source_options import GivenSource, with_source
from penstock.cli.settings import Settings, command
from penstock.cli.tools.backup import Topics, pairs_option, size_text
from penstock.client import InvalidRequestError
from penstock.mirror.copier import DEFAULT_MEMORY_BYTES, CopyOptions
from penstock.mirror.errors import MirrorError, MirrorReplacedError
from penstock.mirror.preview import preview_mirror
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import GroupSelection, TopicSelection
from penstock.mirror.waiting import background_tasks

EXIT_REPLACED = 11
"""The exit code after a later mirror has taken over. A supervisor must not restart this one."""
LEAST_MEMORY_BYTES = 1024 * 1024

Memory = Annotated[
    str | None, typer.Option("--memory", metavar="BYTES", help="For records on their way, as 1G. Default: 256Mi.")
]

# Each copy stores which topics the mirror was told to copy. This warning says that the patterns do not fit.
LONG_CHOICE = (
    "the choice of topics is too long to be remembered, so `move-group` and `promote` will not wait for outputs in "
    "topics that have no copy. Use fewer patterns, or make sure that `penstock mirror status --wait` succeeds first"
)
Groups = Annotated[
    list[str] | None,
    typer.Option("--group", metavar="PATTERN", help="Only these groups and queues. Repeatable. Default: all."),
]
ExcludedGroups = Annotated[
    list[str] | None,
    typer.Option("--exclude-group", metavar="PATTERN", help="Leave out these groups and queues. Repeatable."),
]

app = typer.Typer(
    help="Copy topics of Kafka or of another cluster at their own offsets, and move programs here.",
    no_args_is_help=True,
    rich_markup_mode=None,
)


@command(app, "run", "bootstrap", "timeout", "dry_run", "yes")
@with_source
def run(  # noqa: PLR0913  the options of the command
    settings: Settings,
    given: GivenSource,
    *,
    topics: Topics = None,
    exclude: Annotated[
        list[str] | None, typer.Option(metavar="PATTERN", help="Leave out these topics. Repeatable.")
    ] = None,
    rename: Annotated[
        list[str] | None, typer.Option(metavar="OLD=NEW", help="Copy a topic under another name. Repeatable.")
    ] = None,
    config: Annotated[
        list[str] | None, typer.Option(metavar="KEY=VALUE", help="Another setting for all topics. Repeatable.")
    ] = None,
    replication_factor: Annotated[
        int | None,
        typer.Option(min=1, max=1_000, help="Default: the source's, but at least 3, as far as they fit."),
    ] = None,
    memory: Memory = None,
    accept_gap: Annotated[
        bool,
        typer.Option("--accept-gap", help="Go on where the source has deleted records before they were copied."),
    ] = False,
    groups: Annotated[bool, typer.Option("--groups/--no-groups", help="Copy the offsets of consumer groups.")] = True,
    group: Groups = None,
    exclude_group: ExcludedGroups = None,
    schemas: Annotated[
        bool, typer.Option("--schemas/--no-schemas", help="Copy schemas. From Kafka, that needs --schema-registry.")
    ] = True,
    acls: Annotated[
        bool, typer.Option("--acls", help="Add the source's ACLs at the start and with later topics. Removes none.")
    ] = False,
    users: Annotated[
        bool, typer.Option("--users", help="Keep users, tokens, passwords, roles and ACLs in step. Not from Kafka.")
    ] = False,
) -> int:
    """Copy topics with their offsets, settings, groups' offsets and schemas, and follow them until it is stopped.

    Programs can read the copies at once, and write to them after `promote`. It may be killed at any time, and goes on
    where it was. --dry-run says what would be copied, and what cannot move. Exit code 11: a later `run` has taken over.

    \b
    Examples:
      penstock mirror run --from-kafka kafka-1:9092 --dry-run
      penstock mirror run --from-kafka kafka-1:9093 --command-config kafka.properties --topics 'orders-*'
      penstock mirror run --from site-a:9092 --from-tls-ca a/ca.pem --from-token-file a/mirror.token
    """
    renames, changes = renames_option(rename), pairs_option(config, "--config")
    try:
        selection = TopicSelection(topics or (), exclude or (), renames, changes, replication_factor, settings.yes)
    except (MirrorError, InvalidRequestError) as error:
        raise typer.BadParameter(getattr(error, "message", str(error))) from None
    chosen_groups = groups_option(group, exclude_group, with_groups=groups)
    records = CopyOptions(memory_bytes(memory), accept_gap)
    options = MirrorOptions(selection, records, groups, chosen_groups, acls, users)
    source_options = given.resolve()
    if users and source_options.is_kafka:
        raise typer.BadParameter("Kafka does not hand out its users. --acls copies its ACLs", param_hint="--users")

    async def work(target: MirrorTarget) -> int:
        async with open_source(settings, source_options, target, with_schemas=schemas) as source:
            if users and source.is_target:
                raise MirrorError("--users needs two clusters, and the source is the cluster that is copied to")
            chosen = replace(options, topics=_within_one_cluster(selection)) if source.is_target else options
            if schemas and await lacks_registry(source, target):
                say(NO_REGISTRY)
            if not selection.entry:  # the selection is too long to be stored in the copies' settings
                say(LONG_CHOICE)
            if settings.dry_run:
                preview = await preview_mirror(source.records, target, chosen, source.schemas)
                show_preview(settings, preview, source_options)
                return EXIT_FAILED if preview.obstacles else EXIT_OK
            async with background_tasks() as tasks:
                tasks.spawn(watch_credentials(settings, source_options))
                return await _follow(settings, source, target, chosen)

    if settings.dry_run:
        return with_target(settings, work, code_at_signal=EXIT_INTERRUPTED)
    return with_target(settings, work, code_at_signal=EXIT_OK, is_service=True)


def groups_option(patterns: list[str] | None, excluded: list[str] | None, *, with_groups: bool) -> GroupSelection:
    """Read --group and --exclude-group."""
    if (patterns or excluded) and not with_groups:
        raise typer.BadParameter("--group and --exclude-group do not go with --no-groups")
    return GroupSelection(patterns or (), excluded or ())


def renames_option(texts: list[str] | None) -> dict[str, str]:
    """Read --rename."""
    renames = pairs_option(texts, "--rename")
    if len(set(renames.values())) < len(renames):
        raise typer.BadParameter("two topics cannot get the same name", param_hint="--rename")
    return renames


def memory_bytes(text: str | None) -> int:
    """Read --memory."""
    size = DEFAULT_MEMORY_BYTES if text is None else bytes_option(text, "--memory")
    if size < LEAST_MEMORY_BYTES:
        raise typer.BadParameter(f"{text} is less than {size_text(LEAST_MEMORY_BYTES)}", param_hint="--memory")
    return size


def _within_one_cluster(selection: TopicSelection) -> TopicSelection:
    """Restrict the selection to renamed topics, because only those can be copied within one cluster."""
    if all(old == new for old, new in selection.renames.items()):
        raise MirrorError(
            "the source is the cluster that is copied to. Name the other one with --bootstrap-server, or copy a topic "
            "within this one with --rename OLD=NEW"
        )
    return replace(selection, excluded=("*",))  # a renamed topic is copied even if it is excluded


async def _follow(settings: Settings, source: OpenSource, target: MirrorTarget, options: MirrorOptions) -> int:
    runner = MirrorRunner(source.records, target, options, say, source.schemas)
    try:
        async with background_tasks() as tasks:
            tasks.spawn(show_progress(runner, target.clock))
            await runner.run()
    except MirrorReplacedError as error:
        if settings.is_json:
            show_json({"error": {"reason": "MIRROR_REPLACED", "message": str(error), "metadata": {}}})
        else:
            say(f"penstock: {error}")
        return EXIT_REPLACED
    return EXIT_OK
