"""Reports what a forced promotion of a mirror may lose, as text and as JSON. Pure.

Promotion makes the mirrored topics writable. A forced one is a failover without the source cluster, so whatever was not
copied yet is missing.
"""

from collections.abc import Iterator
from typing import Any

from penstock.cli.common.output import Cell, OutputTable
from penstock.cli.common.times import duration_text
from penstock.cli.mirror.preview_text import listed
from penstock.mirror.failover import ForcedPartition, ForcedPromotion
from penstock.protocol.wording import counted

COLUMNS = ("topic", "partition", "end", "source_end", "missing")
ALIVE_MS = 3_000
"""A source that has answered within this time is probably not lost."""


def loss_table(result: ForcedPromotion, *, exact: bool) -> OutputTable:
    """Return a table with a row for each partition. With `exact`, times are in ms, for programs."""
    rows = [(*_stats(one), one.complete_ms if exact else _ago(one)) for one in result.partitions]
    return OutputTable((*COLUMNS, "complete_ms" if exact else "complete"), rows)


def _stats(one: ForcedPartition) -> tuple[Cell, ...]:
    missing = None if one.end is None or one.source_end is None else one.missing_records
    return *one.partition, one.end, one.source_end, missing


def _ago(one: ForcedPartition) -> str:
    return "never" if one.complete_ms is None else f"{duration_text(one.complete_ms)} ago"


def loss_document(result: ForcedPromotion) -> list[dict[str, Any]]:
    """Return an object for each partition."""
    return [
        {
            **dict(zip(COLUMNS, _stats(one), strict=True)),
            "complete_ms": one.complete_ms,
            "problem": one.problem or None,
            "may_lack_tombstones": one.may_lack_tombstones,
            "may_lack_keys": one.may_lack_keys,
            "skipped_below": one.skipped_below,
            "offsets_complete_ms": one.offsets_ms,
            "left_out": one.left_out or None,
        }
        for one in result.partitions
    ]


def loss_statement(result: ForcedPromotion) -> list[str]:
    """Return the lines below the table."""
    ages = [one.offsets_ms for one in result.partitions if one.offsets_ms is not None]
    since = duration_text(max(ages, default=0))
    offsets = [
        f"Groups and queues are where they were {since} ago, or further. They repeat what they have done since.",
        "One that began or was set back since then may skip records: it starts as its reset policy says, or as before.",
    ]
    general = [
        "A transaction may be here in part: in some of its partitions, and not in others.",
        *(offsets if ages else ["The mirror has not reported that it copied the offsets of groups, or queues."]),
        *(f"Not here: {text}." for text in dict.fromkeys(one.left_out for one in result.partitions) if text),
        "The old site must not take writes for these topics again: its next offsets will be given to other records.",
    ]
    return listed("What may be missing", [*_records(result), *general, *result.notes])


def _records(result: ForcedPromotion) -> Iterator[str]:
    partitions = result.partitions
    missing_count = sum(one.missing_records for one in partitions)
    missing_text = f"{counted(missing_count, 'record')} more" if missing_count else "no more than is here"
    yield f"Each partition lacks whatever the source has from END on. When it last answered, it had {missing_text}."
    ages = [one.complete_ms for one in partitions if one.complete_ms is not None]
    if len(ages) == len(partitions):
        yield f"All that the source had committed {duration_text(max(ages))} ago is here. Anything later may be lost."
        if max(ages) < ALIVE_MS:
            yield "The source was still answering then. If it runs, promote without --force, and nothing is lost."
    has_offsets = any(one.offsets_ms is not None for one in partitions)
    kinds = {
        "The first copy was not complete": [one for one in partitions if one.complete_ms is None],
        "Groups may lack their offsets": [one for one in partitions if has_offsets and one.offsets_ms is None],
        "No leader here can tell the end": [one for one in partitions if one.end is None],
        "Keys that the source has deleted may still have values": [
            one for one in partitions if one.may_lack_tombstones
        ],
        "Compaction at the source may have been ahead of the copy, so keys may lack even their older values": [
            one for one in partitions if one.may_lack_keys
        ],
        "The source had deleted records before they were copied": [one for one in partitions if one.skipped_below],
    }
    for text, affected in kinds.items():
        if affected:
            yield f"{text} in {_names(affected)}."
    troubled = [one for one in partitions if one.problem]
    if troubled:
        yield f"The mirror had a problem in {_names(troubled)}: {troubled[0].problem}"


def _names(partitions: list[ForcedPartition]) -> str:
    topic, index = partitions[0].partition
    return f"partition {index} of {topic}" + (f" and {len(partitions) - 1:,} more" if len(partitions) > 1 else "")
