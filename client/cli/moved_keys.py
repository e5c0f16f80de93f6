"""Says which keys would get another partition if a topic had more, before `penstock topic add-partitions` does that."""

from typing import Any, NamedTuple

from penstock.client import Admin, PenstockError, TopicDescription
from penstock.client.cli.key_counting import count
from penstock.client.cli.key_output import key_text
from penstock.client.cli.settings import Settings
from penstock.client.keys.advice import percent
from penstock.protocol.printable import command_line

SAMPLE = 10_000
"""Records to read. A topic in which fewer than about one in so many has a key counts as one without keys."""
_EXAMPLES = 10


class MovedKeys(NamedTuple):
    """What adding partitions would do to the keys."""

    text: str
    document: dict[str, Any]
    """For JSON."""


async def moved_keys(settings: Settings, admin: Admin, topic: TopicDescription, partitions: int) -> MovedKeys | None:
    """Read a sample and say what would happen. None: its records have no keys."""
    try:
        counted = await count(settings, admin, topic, SAMPLE)
    except PenstockError as error:
        text = f"it is not known whether the records of {topic.name} have keys, whose order would be lost: {error}."
        return MovedKeys(text, {"moved_keys_share": None})
    different, heavy = counted.tally.different, counted.tally.heavy
    if not different.count:
        return None
    present = len(topic.partitions)
    share = different.share_moved(present, partitions)
    selected = [(one.key, different.selected.get(one.key)) for one in heavy.heaviest(_EXAMPLES)]
    moved = [name for name, key in selected if key and key.partition_of(present) != key.partition_of(partitions)]
    example = f", such as `{key_text(moved[0])}`," if moved else ""
    text = (
        f"{topic.name} has records with keys. New records of {percent(share)} of the keys{example} would go to another "
        "partition than the old ones, so their order would be lost. "
    )
    if "compact" in topic.config.cleanup_policy:
        text += "Compaction would never remove the old ones. "
    new = f"{topic.name}-{partitions}"
    copy = command_line("penstock topic copy", topic.name, new, options=f"--partitions {partitions}")
    text += f"Instead, copy the topic: `{copy}`."
    return MovedKeys(text, {"moved_keys_share": round(share, 6), "records_read": sum(
        one.read for one in counted.tally.partitions.values())})  # fmt: skip
