"""Writes the references of the commands, the settings and the differences from Kafka from the code: `make reference`.

Each is a part of a Markdown page, between `<!-- NAME: … -->` and `<!-- end of NAME -->`. The parts are committed, so
that they can be read without the site. A test compares them with the code.
"""

import ast
import inspect
import os
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import fields
from itertools import pairwise
from pathlib import Path
from typing import Any, cast

import typer

from docs.site import ROOT
from penstock import cli
from penstock.client.admin.topic_config import config_message, config_of
from penstock.node import main as server
from penstock.node.kafka.differences import AREAS, Difference
from penstock.node.settings.config import NodeLimits
from penstock.node.settings.keys import KEYS
from penstock.protocol.topic_settings import FIRST_NODE_COUNT_FOR_TWO, TOPIC_SETTINGS
from penstock.raft.metadata import topic_config as stored

Option = tuple[str, str]
"""As `--help` shows it: its spellings with its value, and its text."""
USUAL = (
    *("--bootstrap-server", "--address-map", "--cluster-id", "--timeout", "--format"),
    *("--tls-ca", "--tls-certificate", "--tls-key", "--token-file"),
)
"""The common options that nearly all commands take. A command that takes all of them does not list them."""
MIN_REPEATED = 5
"""A command that shares so many options with an earlier verb of its noun refers to that verb for them."""


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table."""
    lines = [head, ["---"] * len(head), *rows]
    return "".join("| " + " | ".join(cell.replace("|", r"\|") for cell in line) + " |\n" for line in lines)


def field_docstrings(dataclass: type) -> dict[str, str]:
    """Return the text below each field, on one line. Python does not keep these, so the source is read."""
    (definition,) = ast.parse(inspect.getsource(dataclass)).body
    return {
        ast.unparse(field.target): " ".join(ast.literal_eval(below.value).split())
        for field, below in pairwise(ast.iter_child_nodes(definition))
        if isinstance(field, ast.AnnAssign) and isinstance(below, ast.Expr)
    }


# ---- settings


def node_keys() -> str:
    """Return the table of the keys in a node's file."""
    return table(("key", "default", "meaning"), ((f"`{key.name}`", key.default, key.meaning) for key in KEYS))


def node_limits() -> str:
    """Return the table of `[limits]`."""
    meanings = field_docstrings(NodeLimits)
    rows = ((f"`{field.name}`", str(field.default), meanings[field.name]) for field in fields(NodeLimits))
    return table(("key", "default", "meaning"), rows)


def topic_settings() -> str:
    """Return the table of a topic's settings."""
    rows = (
        (f"`{one.name}`", one.kafka_name and f"`{one.kafka_name}`", _topic_default(one.name), one.text)
        for one in TOPIC_SETTINGS
    )
    return table(("setting", "Kafka's name", "default", "meaning"), rows)


def _topic_default(name: str) -> str:
    few = FIRST_NODE_COUNT_FOR_TWO
    empty = config_message({})
    below, above = (getattr(config_of(stored.initial(empty, count).to_proto()), name) for count in (few - 1, few))
    shown = "empty" if below == "" else f"`{str(below).lower()}`"
    return shown if below == above else f"`{above}` from {few} replicas on, else {shown}"


# ---- commands


def commands() -> str:
    """Return a section for each command of `penstock` and `penstockd`, with what its `--help` says."""
    client, node = _context(cli.app, "penstock"), _context(server.app, "penstockd")
    # Before the noun, `--format` takes the values of any command. Most commands take fewer.
    used = Counter(option for context in _commands(client) for option in _options(context))
    common = [
        next(one for one, _ in used.most_common() if one[0].split()[0] == option[0].split()[0])
        for option in _options(client)
        if option[0] != "--version"
    ]
    parts = [
        "## Common options\n",
        "Each command of `penstock` takes these, unless its section says otherwise:\n",
        _option_table(option for option in common if _name(option) in USUAL),
        "A command takes these if its section names them:\n",
        _option_table(option for option in common if _name(option) not in USUAL),
    ]
    for context in [*_children(client), node]:
        parts += _sections(context, "##", common)
    return "\n".join(parts)


def _context(program: typer.Typer, name: str) -> typer.Context:
    return typer.Context(typer.main.get_command(program), info_name=name)


def _children(context: typer.Context) -> list[typer.Context]:
    children: dict[str, Any] = getattr(context.command, "commands", {})
    return [typer.Context(one, context, info_name=name) for name, one in children.items() if not one.hidden]


def _commands(context: typer.Context) -> Iterator[typer.Context]:
    for child in _children(context):
        yield child
        yield from _commands(child)


def _options(context: typer.Context) -> list[Option]:
    return [record for parameter in context.command.params if (record := parameter.get_help_record(context))]


def _sections(context: typer.Context, heading: str, common: Sequence[Option]) -> Iterator[str]:
    yield f"{heading} {context.command_path}\n"
    paragraphs = inspect.cleandoc(context.command.help or "").split("\n\n")
    yield from (_paragraph(paragraph) for paragraph in paragraphs)
    if children := _children(context):
        for child in children:
            yield from _sections(child, f"{heading}#", common)
        return
    yield f"Usage: `{' '.join([context.command_path, *context.command.collect_usage_pieces(context)])}`\n"
    yield from _option_lists(context, common)


def _option_lists(context: typer.Context, common: Sequence[Option]) -> Iterator[str]:
    """Yield a table of the command's own options, and the names of those that are explained above it."""
    own = [option for option in _options(context) if option not in common]
    earlier, repeated = _repeated(context, own)
    if own := [option for option in own if option not in repeated]:
        yield _option_table(own)
    if repeated:
        names = _listed(map(_name, repeated))
        yield f"As for [`{earlier}`](#{earlier.replace(' ', '-')}): {names}.\n"
    yield from _common_options(context, common)


def _common_options(context: typer.Context, common: Sequence[Option]) -> Iterator[str]:
    """Yield a sentence on the common options of a command, unless they are the usual ones."""
    options = _options(context)
    shared = [_name(option) for option in common if option in options]
    if set(USUAL) <= {_name(option) for option in options}:  # its own table may explain one, such as --format
        if others := [name for name in shared if name not in USUAL]:
            yield f"[Also takes](#common-options) {_listed(others)}.\n"
    elif shared:
        yield f"Of the [common options](#common-options), it takes only {_listed(shared)}.\n"
    elif context.find_root().info_name == "penstock":
        yield "It takes none of the [common options](#common-options).\n"


def _listed(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _repeated(context: typer.Context, own: Sequence[Option]) -> tuple[str, list[Option]]:
    """Return the first verb of the same noun that has many of these options too, and those options."""
    for sibling in _children(cast("typer.Context", context.parent)) if context.parent else ():
        if sibling.info_name == context.info_name:
            break
        theirs = _options(sibling)
        if len(same := [one for one in own if one in theirs and one[0].startswith("-")]) >= MIN_REPEATED:
            return sibling.command_path, same
    return "", []


def _name(option: Option) -> str:
    """Return the first long spelling."""
    return "--" + re.split(r"[ ,]", option[0].partition("--")[2])[0]


def _paragraph(text: str) -> str:
    """Click keeps the lines of a paragraph that begins with a backspace: here, the examples."""
    if text.startswith("\b"):
        return f"```text\n{text.removeprefix(chr(8)).strip(chr(10))}\n```\n"
    return f"{_escaped(text)}\n"


def _option_table(options: Iterable[Option]) -> str:
    return table(("option", "meaning"), ((f"`{name}`", _escaped(text)) for name, text in options))


def _escaped(text: str) -> str:
    """Make plain text Markdown. What it has in backquotes stays code."""
    return re.sub(r"(`[^`]*`)|[\\*<$]", lambda found: found[1] or f"\\{found[0]}", " ".join(text.split()))


# ---- differences from Kafka


def kafka_differences() -> str:
    """Return a section for each area, with a list for each difference."""
    return "".join(f"\n## {area}\n" + "".join(map(_difference, rows)) for area, rows in AREAS.items()) + "\n"


def _difference(row: Difference) -> str:
    facts = {
        "Kafka": row.kafka,
        "Why": row.reason,
        "What to do": row.remedy,
        "Errors": ", ".join(f"`{code.name}`" for code in row.errors),
        "Clients": row.clients,
    }
    items = "".join(f"- **{label}:** {text}\n" for label, text in facts.items() if text)
    return f"\n### `{row.name}`\n\n{row.here}\n\n{items}"


# ---- pages

PARTS: dict[str, dict[str, Callable[[], str]]] = {
    "docs/operations/configuration.md": {"keys": node_keys, "limits": node_limits},
    "docs/reference/topic-settings.md": {"settings": topic_settings},
    "docs/reference/commands.md": {"commands": commands},
    "docs/reference/kafka-differences.md": {"differences": kafka_differences},
}


def current(page: str) -> str:
    """Return one of the pages in PARTS as it should be."""
    text = (ROOT / page).read_text(encoding="utf-8")
    for name, make in PARTS[page].items():
        start = text.index("\n", text.index(f"<!-- {name}: ")) + 1
        text = text[:start] + _linked_from(page, make()) + text[text.index(f"<!-- end of {name} -->") :]
    return text


def _linked_from(page: str, text: str) -> str:
    return re.sub(r"(?<=\]\()docs/[^)#]+", lambda link: os.path.relpath(link[0], Path(page).parent), text)


def main() -> None:
    """Write the pages that are out of date."""
    for page in PARTS:
        if (text := current(page)) != (ROOT / page).read_text(encoding="utf-8"):
            (ROOT / page).write_text(text, encoding="utf-8")
            print(f"wrote {page}")


if __name__ == "__main__":
    main()
