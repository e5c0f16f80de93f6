"""`penstock mirror move-group`: moves consumer groups from a mirror's source cluster to the target ("here").

It waits until a group has stopped at the source, and then copies its committed offsets exactly.
"""

from collections.abc import Iterator, Sequence
from typing import Annotated, Any

import typer

from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, EXIT_UNHEALTHY, OutputTable, printable, say, show
from penstock.cli.mirror.clusters import open_source, with_target
from penstock.cli.mirror.source_options import GivenSource, with_source
from penstock.cli.settings import Settings, command
from penstock.mirror.errors import MirrorError
from penstock.mirror.groups import GroupOffsetCopy
from penstock.mirror.move import MovedGroup, move_group
from penstock.mirror.target import MirrorTarget
from penstock.protocol.address import address_text
from penstock.protocol.printable import command_line

WAIT_S = 60.0
"""The default wait for a group. It exceeds the 45 s after which Kafka drops a member that was killed."""
ADDRESSES_SHOWN = 3
COLUMNS = ("group", "topic", "partition", "offset", "source_offset", "note")


@with_source
def move(
    settings: Settings,
    given: GivenSource,
    groups: Annotated[list[str], typer.Argument(metavar="GROUP", help="Consumer groups.", show_default=False)],
    *,
    outputs: Annotated[
        bool,
        typer.Option("--outputs/--no-outputs", help="Wait for all mirrored topics: their programs may write to any."),
    ] = True,
) -> int:
    """Wait until groups have stopped at the source, and copy their offsets exactly. Then start their consumers here.

    It waits 60 s for each group, or as long as --timeout says. It may be repeated. Exit code 10: a group also reads
    a topic that was never copied.

    \b
    Example: penstock mirror move-group billing --from-kafka kafka-1:9092
    """
    options, names = given.resolve(), list(dict.fromkeys(groups))
    wait_ms = int((settings.timeout or WAIT_S) * 1000)

    async def work(target: MirrorTarget) -> int:
        moved: list[MovedGroup] = []
        errors: dict[str, str] = {}
        async with open_source(settings, options, target) as source:
            for name in names:

                def tell(text: str, name: str = name) -> None:
                    say(printable(f"group {name!r}: {text}"))

                try:
                    moved.append(await move_group(source.records, target, name, wait_ms, tell, has_outputs=outputs))
                except MirrorError as error:
                    if len(names) == 1:
                        raise
                    errors[name] = str(error)
        _show(settings, moved, errors, await ClientAddresses.of(target))
        return EXIT_FAILED if errors else EXIT_UNHEALTHY if any(one.uncopied_topics for one in moved) else EXIT_OK

    return with_target(settings, work)


class ClientAddresses:
    """The target's bootstrap addresses. `kafka` is empty if no node listens for Kafka's clients."""

    def __init__(self, kafka: str, penstock: str) -> None:
        self.kafka = kafka
        self.penstock = penstock

    @classmethod
    async def of(cls, target: MirrorTarget) -> ClientAddresses:
        """Look up the addresses in the target's list of brokers."""
        brokers = sorted(await target.list_brokers(), key=lambda one: one.fenced)
        kafka = [one.kafka_address for one in brokers if one.kafka_address]
        penstock = [address_text(one.host, one.port) for one in brokers]
        return cls(",".join(kafka[:ADDRESSES_SHOWN]), ",".join(penstock[:ADDRESSES_SHOWN]))

    def lines(self) -> list[str]:
        """Return the settings for both kinds of client."""
        kafka = f"bootstrap.servers={self.kafka}" if self.kafka else "first set listen.kafka on every node"
        return [printable(f"  Kafka's clients:     {kafka}"), printable(f"  Penstock's clients:  {self.penstock}")]

    def document(self) -> dict[str, str | None]:
        """Return the addresses as a JSON object."""
        return {"kafka_bootstrap": self.kafka or None, "bootstrap": self.penstock}


def _show(settings: Settings, moved: Sequence[MovedGroup], errors: dict[str, str], addresses: ClientAddresses) -> None:
    document: dict[str, Any] = {"groups": [_document(one) for one in moved], **addresses.document()}
    if errors:
        document["errors"] = {
            name: {"reason": "MIRROR", "message": why, "metadata": {}} for name, why in errors.items()
        }
    rows = [(one.group_id, *_offset(one).values()) for group in moved for one in group.offsets]
    parts: list[OutputTable | str] = [OutputTable(COLUMNS, rows), ""] if rows else []
    parts += [printable(line) for group in moved for line in _lines(group)]
    if moved:
        parts += [f"Start {'its' if len(moved) == 1 else 'their'} consumers with these addresses:", *addresses.lines()]
    show(settings, document, *parts)
    for why in () if settings.is_json else errors.values():
        say(f"penstock: {printable(why)}")


def _offset(copy: GroupOffsetCopy) -> dict[str, Any]:
    note = "kept: the group has committed here" if copy.is_kept else None
    if not copy.is_kept and copy.offset != copy.source.offset:
        note = "the end of the log"
    elif not copy.is_kept and copy.offset < 0:
        note = "deleted, as at the source"
    return {
        "topic": copy.partition.topic,
        "partition": copy.partition.partition,
        "offset": None if copy.is_kept or copy.offset < 0 else copy.offset,
        "source_offset": None if copy.source.offset < 0 else copy.source.offset,
        "note": note,
    }


def _document(group: MovedGroup) -> dict[str, Any]:
    offsets = [_offset(one) | {"kept": one.is_kept} for one in group.offsets]
    topics = {"other_topics": list(group.other_topics), "uncopied_topics": list(group.uncopied_topics)}
    return {"group": group.group_id, "offsets": offsets, **topics}


def _lines(group: MovedGroup) -> Iterator[str]:
    if group.offsets:
        yield f"Group {group.group_id!r} has moved."
    if any(one.is_kept for one in group.offsets):
        delete = command_line("penstock group delete", group.group_id)
        yield f"It keeps what it has committed here. If it has run at the source since, run `{delete}` and repeat this."
    if group.uncopied_topics:
        yield f"Group {group.group_id!r} also reads topics that were never copied: {', '.join(group.uncopied_topics)}."
    if others := ", ".join(one for one in group.other_topics if one not in group.uncopied_topics):
        yield f"Group {group.group_id!r} keeps the offsets that it has here in topics that are not mirrored: {others}."


def register(app: typer.Typer) -> None:
    """Add the command to `penstock mirror`."""
    command(app, "move-group", "bootstrap", "timeout", changes=True)(move)
