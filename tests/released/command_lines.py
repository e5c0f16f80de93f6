"""The command lines of all programs: recorded as text, and what of a record is missing today."""

from collections.abc import Iterator
from enum import EnumMeta
from importlib import import_module
from typing import Any

import typer

from penstock import __version__

type Commands = dict[str, dict[str, str]]
"""Command, then option or argument (by its place), then what it takes."""

PROGRAMS = {
    # defaults.py also runs with the latest release's code.
    "penstock": "penstock.client.cli" if __version__.startswith("0.22.") else "penstock.cli",
    "penstockd": "penstock.node.main",
    "penstock-chaos": "penstock.chaos.cli",
}


def record_commands() -> Commands:
    """Record all programs with their commands and options."""
    return {name: dict(_options(command)) for name, command in all_commands()}


def all_commands() -> Iterator[tuple[str, Any]]:
    """Give each command of each program, with its whole name."""
    for program, module in PROGRAMS.items():
        yield from _commands(program, typer.main.get_command(import_module(module).app))


def missing_commands(recorded: Commands) -> list[str]:
    """Say what of the record is no longer there, and what has to be given now that had not."""
    today = record_commands()
    missing = [command for command in recorded if command not in today]
    for command in recorded.keys() & today.keys():
        was, now = recorded[command], today[command]
        missing += [f"{command} {option}: was {text}, is {now.get(option, 'gone')}"
                    for option, text in was.items() if not _is_like(text, now.get(option))]  # fmt: skip
        missing += [f"{command} {option}: is new and required"
                    for option, text in now.items() if option not in was and "required" in text]  # fmt: skip
    return sorted(missing)


def _commands(name: str, command: Any) -> Iterator[tuple[str, Any]]:
    yield name, command
    for verb, below in getattr(command, "commands", {}).items():
        yield from _commands(f"{name} {verb}", below)


def _options(command: Any) -> Iterator[tuple[str, str]]:
    places = 0
    for parameter in command.params:
        text = _description(parameter)
        if parameter.param_type_name == "argument":
            places += 1
            yield f"argument {places}", text
        else:
            yield from ((spelling, text) for spelling in [*parameter.opts, *parameter.secondary_opts])


def _description(parameter: Any) -> str:
    annotation = getattr(getattr(parameter, "type_descriptor", None), "annotation", None)
    value = "|".join(str(each.value) for each in list[Any](annotation)) if isinstance(annotation, EnumMeta) else "value"
    words = ["flag" if getattr(parameter, "is_flag", False) else value]
    words += ["required"] if parameter.required else []
    words += ["many"] if parameter.multiple or parameter.nargs == -1 else []
    return " ".join(words)


def _is_like(was: str, now: str | None) -> bool:
    """Say whether what was given is still taken: choices and repetitions may be added, a requirement dropped."""
    if now is None:
        return False
    (value, *words), (value_now, *words_now) = was.split(" "), now.split(" ")
    takes = value == value_now or (value_now == "value" and value != "flag")
    takes = takes or ("|" in value and set(value.split("|")) <= set(value_now.split("|")))
    return (
        takes and ("required" in words or "required" not in words_now) and ("many" in words_now or "many" not in words)
    )
