"""Formats the output of `penstock mirror run --dry-run`: what would be copied from the source, and what prevents it."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import Any

from penstock.backup.plans.state_kinds import RECORDS, TOPICS
from penstock.cli.common.output import Cell, OutputTable, printable, say, show
from penstock.cli.mirror.source_options import SourceOptions
from penstock.cli.settings import Format, Settings
from penstock.cli.tools.backup import added_lines, size_text
from penstock.mirror.preview import MirrorPreview, TopicPreview
from penstock.protocol.wording import counted, some

COLUMNS = ("topic", "source_topic", "action", "partitions", "replicas", "records", "bytes")
GROUPS_SHOWN = 10


def show_preview(settings: Settings, preview: MirrorPreview, source: SourceOptions) -> None:
    """Print the preview in the requested format."""
    exact = settings.format is Format.TSV
    table = OutputTable(COLUMNS, [_row(one, exact=exact) for one in preview.topics])
    lists = [*listed("To know", preview.notes), *listed("In the way", preview.obstacles)]
    verdict = "the mirror would not copy everything" if preview.obstacles else "the mirror can run"
    parts: list[OutputTable | str] = [table, ""] if preview.topics or exact else []
    # The table has the topics and their records.
    added = added_lines({key: names for key, names in preview.added.items() if key not in {TOPICS.key, RECORDS.key}})
    parts += [*_summary(preview, source), *([""] if added else []), *added, *lists]
    show(settings, _document(preview), *parts, "", f"Nothing was changed; {verdict}.")
    for sentence in preview.obstacles if exact else ():
        say(f"penstock: {printable(sentence)}")


def listed(heading: str, sentences: Sequence[str]) -> list[str]:
    """Return an empty line and then the lines of a list, or no lines if the list has no items."""
    return ["", f"{heading}:", *(f"- {printable(one)}" for one in sentences)] if sentences else []


def _row(topic: TopicPreview, *, exact: bool) -> tuple[Cell, ...]:
    size = topic.size_bytes if exact or topic.size_bytes is None else size_text(topic.size_bytes)
    action = "create" if topic.is_new else "continue"
    return topic.name, topic.source_name, action, topic.partitions, topic.replication_factor, topic.records, size


def _summary(preview: MirrorPreview, source: SourceOptions) -> Iterator[str]:
    topics = preview.topics
    partitions = counted(sum(one.partitions for one in topics), "partition")
    records = counted(sum(one.records for one in topics), "record")
    yield f"topics:   {len(topics):,}, with {partitions} and up to {records} to copy"
    yield f"space:    {_space_text(preview)}"
    yield f"groups:   {_groups_text(preview.groups)}"
    if (plan := preview.schemas) is not None:
        versions = f"{counted(plan.versions, 'version')} of {counted(plan.subjects, 'subject')}"
        yield f"schemas:  {versions}, {plan.new_versions:,} of them new here"
    else:
        is_unnamed = source.is_kafka and not source.schema_registry
        yield f"schemas:  not copied{'; name their registry with --schema-registry' if is_unnamed else ''}"
    yield f"ACLs:     {'not copied' if preview.acls is None else f'{preview.acls:,} to add'}"


def _space_text(preview: MirrorPreview) -> str:
    unknown = sum(one.size_bytes is None for one in preview.topics)
    text = f"{size_text(preview.size_bytes)}, with replicas {size_text(preview.stored_bytes)}"
    if preview.tier_bytes:
        text += f" on the disks, and {size_text(preview.tier_bytes)} in the tier alone"
    if unknown:
        text = "not known" if unknown == len(preview.topics) else f"{text}, and {counted(unknown, 'topic')} more"
    return text + ("" if preview.free_bytes is None else f"; {size_text(preview.free_bytes)} are free here")


def _groups_text(groups: Sequence[str] | None) -> str:
    if not groups:
        return "not copied" if groups is None else "none has offsets in these topics"
    return some([*map(printable, groups)], GROUPS_SHOWN, commas=True)


def _document(preview: MirrorPreview) -> dict[str, Any]:
    return {
        "source_cluster": preview.source_cluster,
        "topics": [dict(zip(COLUMNS, _row(one, exact=True), strict=True)) for one in preview.topics],
        "records": sum(one.records for one in preview.topics),
        "bytes": preview.size_bytes,
        "bytes_with_replicas": preview.stored_bytes,
        **({"tier_bytes": preview.tier_bytes} if preview.tier_bytes else {}),
        "free_bytes": preview.free_bytes,
        "added": preview.added,
        "groups": preview.groups,
        "schemas": None if preview.schemas is None else asdict(preview.schemas),
        "acls": preview.acls,
        "notes": preview.notes,
        "obstacles": preview.obstacles,
        "dry_run": True,
    }
