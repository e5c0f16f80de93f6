"""`penstock topic keys`: shows how the records of a topic spread over its partitions and keys.

`penstock topic add-partitions` uses the same counts to warn of keys that would change their partition. A "spread"
is the result, a `KeyDistribution`. A "share" is a fraction of the topic's records, bytes or distinct keys.
"""

import contextlib
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, NamedTuple

import typer
from rich.cells import cell_len, set_cell_size

from penstock.cli.common.arguments import Name, TopicOption, one_topic
from penstock.cli.common.output import EXIT_OK, Cell, OutputTable, ask, printable, show, table_lines
from penstock.cli.common.partition_logs import PartitionLogSizes
from penstock.cli.common.terminal import ProgressBar, bars, terminal
from penstock.cli.keys.distribution import (
    HeavyKeyShare,
    KeyDistribution,
    KeySkewAdvice,
    LogSize,
    advise,
    percent,
    spread_of,
)
from penstock.cli.keys.reader import count_keys
from penstock.cli.keys.sampling import PartitionBounds, PartitionSamplePlan, select
from penstock.cli.keys.sketches import KeyCounter
from penstock.cli.settings import Format, Settings, command
from penstock.client import Admin, Consumer, PenstockError, TopicDescription, UnavailableError
from penstock.client.text.formatters import data_cell
from penstock.client.text.lines import encoded_field
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason

# ---- Counts the keys of a topic, for the commands that need to know them. Shows the progress on a terminal.

ALL_BYTES = 16 * 1024 * 1024
SAMPLE_BYTES = 1024 * 1024
"""The consumer's memory for prefetching, when it reads all records and when it reads a sample. A sample needs only a
few records at each position, and throws the rest away."""


@dataclass(frozen=True, slots=True)
class TopicKeyCounts:
    """The keys of a topic, and the sizes of its logs."""

    tally: KeyCounter
    logs: tuple[LogSize, ...]
    is_complete: bool
    """All records were read."""


async def count(settings: Settings, admin: Admin, topic: TopicDescription, wanted: int | None) -> TopicKeyCounts:
    """Read about `wanted` records, or all if it is None, from the whole length of all partitions."""
    extents, sizes = await _extents(admin, topic)
    selections = select(extents, wanted)
    # A plan's weight is how many records each record that is read stands for.
    is_complete = all(one.weight == 1 for one in selections.values())
    memory = ALL_BYTES if is_complete else SAMPLE_BYTES
    passed = 0  # the offsets read so far

    def on_read(offsets: int) -> None:
        nonlocal passed
        passed += offsets

    async with Consumer(
        settings.servers(),
        start="earliest",
        isolation="read_uncommitted",  # all records take room, and no transaction holds the count up
        address_map=settings.addresses,
        prefetch_bytes=memory,
        max_response_bytes=memory // 4,
    ) as consumer:
        with ProgressBar(lambda: (passed, "reading keys"), _length(selections)):
            tally = await count_keys(consumer, topic.name, selections, settings.timeout_s, on_read)
    logs = tuple(LogSize(one.partition, one.records, sizes.get(one.partition)) for one in extents)
    return TopicKeyCounts(tally, logs, is_complete)


def _length(selections: Mapping[int, PartitionSamplePlan]) -> int:
    return sum(len(window) for one in selections.values() for window in one.windows)


async def _extents(admin: Admin, topic: TopicDescription) -> tuple[list[PartitionBounds], dict[int, int]]:
    """Return each partition's bounds, and the known sizes in bytes. Raises UnavailableError if one has no leader."""
    for one in topic.partitions:
        if one.leader is None:
            text = f"partition {one.partition} of {topic.name!r} has no leader, so its keys cannot be read"
            raise UnavailableError(Reason.LEADER_NOT_AVAILABLE, f"{text}; see `penstock cluster health`")
    starts = {one.partition: one.offset for one in await admin.list_offsets(topic.name, "earliest")}
    latest = await admin.list_offsets(topic.name, "latest", isolation="read_uncommitted")
    ends = {one.partition: one.offset for one in latest}
    logs = await PartitionLogSizes.of(admin, [topic], all_replicas=False)
    extents, sizes = [], {}
    for one in topic.partitions:
        at = one.partition
        start, end, log = starts[at], ends[at], logs.of_leader(topic, one)
        # The leader counts only the records on its disk. Each offset below them counts as a record of the tier.
        records = (
            end - start if log is None else min(end - start, log.record_count + max(0, log.log_start_offset - start))
        )
        extents.append(PartitionBounds(at, start, end, records))
        if log is not None:
            sizes[at] = log.total_bytes
    return extents, sizes


# ---- Shows how records spread over partitions and keys: as bar charts, as JSON, or as a table of the keys. Pure.

KEY_WIDTH = 24
"""How many characters of a key are shown in a table."""
_COLUMNS = ("key", "records_share", "bytes_share", "partition")
_DIGITS = 6
"""The number of decimal places of shares in files."""


def key_text(key: bytes) -> str:
    """Return a key as text that is safe to print on a terminal. Bytes that are not text are escaped."""
    text = printable(key.decode(errors="backslashreplace"))
    return text if cell_len(text) <= KEY_WIDTH else f"{set_cell_size(text, KEY_WIDTH - 1)}…"


def picture(
    topic: str,
    spread: KeyDistribution,
    advice: Sequence[KeySkewAdvice],
    width: int,
    ascii_only: bool,
) -> list[OutputTable | str]:
    """Return the report for a terminal, with bar charts and advice, in lines of at most `width` characters."""
    lines = textwrap.wrap(_headline(topic, spread), width)
    if spread.records:
        shares = [one.share for one in spread.partitions]
        rows: list[list[Cell]] = [
            [one.partition, one.records, one.size, _percent_cell(one.share)] for one in spread.partitions
        ]
        table = OutputTable(("partition", "records", "bytes", "share"), rows)
        lines += ["", *_with_bars(table, shares, width, ascii_only=ascii_only)]
    if spread.keys:
        shares = [one.records_share for one in spread.keys]
        rows = [[key_text(one.key), one.partition, _percent_cell(one.size_share), _percent_cell(one.records_share)]
                for one in spread.keys]  # fmt: skip
        table = OutputTable(("key", "partition", "bytes", "records"), rows)
        lines += ["", *_with_bars(table, shares, width, ascii_only=ascii_only)]
    lines.append("")
    for one in advice:
        lines += textwrap.wrap(one.text, width, initial_indent="- ", subsequent_indent="  ", break_on_hyphens=False)
    return list(lines)


def document(topic: str, spread: KeyDistribution, advice: Sequence[KeySkewAdvice]) -> dict[str, Any]:
    """Return the JSON object."""
    return {
        "topic": topic,
        "record_count": spread.records,
        "records_read": spread.read,
        "is_complete": spread.is_complete,
        "keyless_share": round(spread.keyless_share, _DIGITS),
        "different_keys": spread.different_keys,
        "different_keys_exact": spread.is_exact,
        "elsewhere_share": round(spread.elsewhere_share, _DIGITS),
        "partitions": [
            {
                "partition": one.partition,
                "record_count": one.records,
                "size_bytes": one.size,
                "records_share": round(one.share, _DIGITS),
            }
            for one in spread.partitions
        ],
        "keys": [
            {**encoded_field("key", one.key), **dict(zip(_COLUMNS[1:], _stats(one), strict=True))}
            for one in spread.keys
        ],
        "keys_error": round(spread.error, _DIGITS),
        "advice": [{"finding": one.finding, "text": one.text} for one in advice],
    }


def plain_table(spread: KeyDistribution) -> OutputTable:
    """Return the keys for TSV."""
    rows = [[one.key.decode(errors="backslashreplace"), *map(_text, _stats(one))] for one in spread.keys]
    return OutputTable(_COLUMNS, rows)


def csv_lines(spread: KeyDistribution) -> list[str]:
    """Return the keys for spreadsheets, where no key is run as a formula."""
    rows = [[data_cell(one.key), *(_text(statistic) or "" for statistic in _stats(one))] for one in spread.keys]
    return [",".join(row) for row in [_COLUMNS, *rows]]


def _stats(key: HeavyKeyShare) -> tuple[float, float, int | None]:
    return round(key.records_share, _DIGITS), round(key.size_share, _DIGITS), key.partition


def _text(statistic: float | None) -> str | None:
    return None if statistic is None else str(statistic)


def _headline(topic: str, spread: KeyDistribution) -> str:
    partitions = len(spread.partitions)
    text = f"{topic}: {spread.records:,} records in {partitions} partition{'s' * (partitions != 1)}"
    if not spread.records:
        return text
    read = "all" if spread.is_complete else f"{spread.read:,}, from the whole length of each partition"
    about = "" if spread.is_exact else "about "
    keys = f"{about}{spread.different_keys:,} different key{'s' * (spread.different_keys != 1)}"
    if spread.keyless_share:
        keys = f"{keys}, {percent(spread.keyless_share)} without a key" if spread.different_keys else "no keys"
    return f"{text}. Read: {read}; {keys}"


def _percent_cell(share: float) -> str:
    return percent(share).rjust(5)


def _with_bars(table: OutputTable, shares: Sequence[float], width: int, *, ascii_only: bool) -> list[str]:
    """Return the lines of a table, with a bar at the end of each."""
    head, *lines = table_lines(table)
    longest = max(map(cell_len, lines))
    drawn = bars(shares, width - longest - 2, ascii_only=ascii_only)
    return [head, *(f"{set_cell_size(line, longest)}  {bar}".rstrip() for line, bar in zip(lines, drawn, strict=True))]


# ---- The command.

SAMPLE = 100_000
SHOWN = 10


def keys(
    settings: Settings,
    *,
    name: Name = None,
    topic: TopicOption = None,
    sample: Annotated[int, typer.Option(min=1, metavar="N", help="How many records to read, about.")] = SAMPLE,
    all_: Annotated[bool, typer.Option("--all", help="Read all records.")] = False,
    top: Annotated[int, typer.Option(min=1, max=1000, metavar="N", help="How many keys to show.")] = SHOWN,
) -> int:
    """Show how records and bytes spread over partitions and keys, and what to do about it.

    The records that are read are spread evenly over the whole length of all partitions.

    \b
    Examples:
      penstock topic keys orders
      penstock topic keys orders --all --format json
    """
    topic_name = one_topic(name, topic)

    async def once(admin: Admin) -> int:
        described = await admin.describe_topic(topic_name)
        counted = await count(settings, admin, described, None if all_ else sample)
        spread = spread_of(counted.tally, counted.logs, top, is_complete=counted.is_complete)
        advice = advise(topic_name, spread, key_text)
        if settings.format is Format.CSV:
            print("\n".join(csv_lines(spread)))
        elif settings.format is Format.TSV:
            show(settings, {}, plain_table(spread))
        else:
            show(settings, document(topic_name, spread, advice), *picture(topic_name, spread, advice, *terminal()))
        return EXIT_OK

    return ask(settings, once)


def register(app: typer.Typer) -> None:
    """Add the command to `penstock topic`."""
    command(app, "keys", "bootstrap", "timeout", sheet=True)(keys)


# ---- The keys that `penstock topic add-partitions` would send to another partition.

MOVED_KEYS_SAMPLE = 10_000
"""How many records are sampled. If fewer than about one in this many has a key, the topic counts as keyless."""
_EXAMPLES = 10


class KeyRemappingWarning(NamedTuple):
    """A warning of the keys that would get another partition if partitions were added."""

    text: str
    document: dict[str, Any]
    """The warning as a JSON object."""


async def moved_keys(
    settings: Settings, admin: Admin, topic: TopicDescription, partitions: int
) -> KeyRemappingWarning | None:
    """Read a sample, and return a warning of the keys that would move. Return None if the records have no keys."""
    try:
        counted = await count(settings, admin, topic, MOVED_KEYS_SAMPLE)
    except PenstockError as error:
        text = f"it is not known whether the records of {topic.name} have keys, whose order would be lost: {error}."
        return KeyRemappingWarning(text, {"moved_keys_share": None})
    distinct_keys, frequent_keys = counted.tally.different, counted.tally.heavy
    if not distinct_keys.count:
        return None
    partition_count = len(topic.partitions)
    share = distinct_keys.share_moved(partition_count, partitions)
    # Only the keys in the sample of distinct keys have the hash from which their partition follows.
    examples = [(one.key, distinct_keys.selected.get(one.key)) for one in frequent_keys.heaviest(_EXAMPLES)]
    moved = [
        name for name, key in examples if key and key.partition_of(partition_count) != key.partition_of(partitions)
    ]
    example = f", such as `{key_text(moved[0])}`," if moved else ""
    text = (
        f"{topic.name} has records with keys. New records of {percent(share)} of the keys{example} would go to another "
        "partition than the old ones, so their order would be lost. "
    )
    if "compact" in topic.config.cleanup_policy:
        text += "Compaction would never remove the old ones. "
    with contextlib.suppress(PenstockError):  # the warning is of use without them
        if ordered := [one for one in await admin.list_queues() if one.settings.ordered and topic.name in one.topics]:
            names = printable(", ".join(one.name for one in ordered[:_EXAMPLES]))
            text += f"Ordered queues ({names}) could give a key's new jobs before or beside its unsettled ones. "
    new = f"{topic.name}-{partitions}"
    copy = command_line("penstock topic copy", topic.name, new, options=f"--partitions {partitions}")
    text += f"Instead, copy the topic: `{copy}`."
    return KeyRemappingWarning(text, {"moved_keys_share": round(share, 6), "records_read": sum(
        one.read for one in counted.tally.partitions.values())})  # fmt: skip
