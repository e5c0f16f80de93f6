"""Arguments that many commands take: names of topics, a producer's options, --yes, and lists of names.

Each name of a list is processed separately and has its own error.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Annotated, Any

import typer

from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, error_document, say, show
from penstock.cli.common.typed import is_typed
from penstock.cli.settings import Settings
from penstock.client import PenstockError

ACKS = {"none": "none", "0": "none", "leader": "leader", "1": "leader", "all": "all", "-1": "all"}
COMPRESSIONS = ("none", "gzip", "snappy", "lz4", "zstd")

Name = Annotated[str | None, typer.Argument(metavar="TOPIC", help="The topic's name.", show_default=False)]
Names = Annotated[list[str] | None, typer.Argument(metavar="TOPIC", help="Names of topics.", show_default=False)]
TopicOption = Annotated[str | None, typer.Option("--topic", help="The same, as in Kafka's tools.")]
TopicsOption = Annotated[list[str] | None, typer.Option("--topic", help="The same, as in Kafka's tools.")]


def one_topic(positional: str | None, option: str | None) -> str:
    """Return the one topic that was named, by position or with --topic."""
    names = [name for name in (positional, option) if name is not None]
    if len(names) != 1:
        raise typer.BadParameter("name one topic, as in `orders` or `--topic orders`")
    return names[0]


def confirm(settings: Settings, question: str) -> None:
    """Ask for confirmation on the terminal. Without a terminal, --yes is required."""
    if settings.yes:
        return
    if not sys.stdin.isatty():
        raise typer.BadParameter(f"{question} There is no terminal to ask on: confirm with --yes.")
    typer.confirm(question, abort=True, err=True)


def confirm_on_terminal(settings: Settings, question: str) -> None:
    """Ask for confirmation if there is a terminal. Programs are not asked: they need no --yes."""
    if sys.stdin.isatty():
        confirm(settings, question)


def confirm_if_typed(settings: Settings, question: str) -> None:
    """Ask for confirmation if a person has typed the command. A script is not asked, even on a terminal."""
    if not settings.yes and is_typed():
        confirm(settings, question)


async def each(
    names: Sequence[str], act: Callable[[str], Awaitable[None]], *, at_once: int = 1
) -> dict[str, PenstockError]:
    """Call `act` for each name, `at_once` in parallel. Returns the errors by name, or raises if there is one name."""
    failed: dict[str, PenstockError] = {}
    limit = asyncio.Semaphore(at_once)

    async def one(name: str) -> None:
        async with limit:
            try:
                await act(name)
            except PenstockError as error:
                failed[name] = error

    await asyncio.gather(*map(one, names))
    errors = {name: failed[name] for name in names if name in failed}
    if errors and len(names) == 1:
        raise next(iter(errors.values()))
    return errors


async def delete_each(
    settings: Settings,
    names: Sequence[str],
    delete: Callable[[str], Awaitable[object]],
    *,
    ignored: tuple[type[PenstockError], ...],
    label: Callable[[str], str],
    more: Mapping[str, Any] | None = None,
) -> tuple[list[str], dict[str, PenstockError]]:
    """Call `delete` for each name, and show what was deleted. Returns those names, and the errors for `finish`.

    A name that fails with one of the `ignored` errors is left out. `label` gives the words for a name, as "topic a".
    `more` is added to the JSON object.
    """
    deleted: list[str] = []

    async def one(name: str) -> None:
        with suppress(*ignored):
            await delete(name)
            deleted.append(name)

    errors = await each(names, one)
    verb = "could be deleted" if settings.dry_run else "deleted"
    document = {"deleted": [] if settings.dry_run else deleted, "dry_run": settings.dry_run, **(more or {})}
    show(settings, with_errors(document, errors), *(f"{label(name)} {verb}" for name in deleted))
    return deleted, errors


def with_errors(document: dict[str, Any], errors: Mapping[str, PenstockError]) -> dict[str, Any]:
    """Add the errors, if there are any, to a JSON document."""
    if errors:
        document["errors"] = {name: error_document(error) for name, error in errors.items()}
    return document


def finish(settings: Settings, errors: Mapping[str, PenstockError]) -> int:
    """Write the errors to standard error, unless they are in the JSON output. Returns the exit code."""
    if not settings.is_json:
        for error in errors.values():
            say(f"penstock: {error}")
    return EXIT_FAILED if errors else EXIT_OK


UNITS = {"k": 10**3, "M": 10**6, "G": 10**9, "Ki": 2**10, "Mi": 2**20, "Gi": 2**30}


def bytes_option(text: str, option: str) -> int:
    """Read a number of bytes, as 50M."""
    unit = next((unit for unit in sorted(UNITS, key=len, reverse=True) if text.endswith(unit)), "")
    number = text.removesuffix(unit)
    if not (number.isascii() and number.isdecimal() and int(number) > 0):
        raise typer.BadParameter(f"{text!r} is not a number of bytes, as 50M", param_hint=option)
    return int(number) * UNITS.get(unit, 1)
