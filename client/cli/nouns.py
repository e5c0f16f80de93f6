"""The nouns of the command line, and which modules have their commands.

A noun's modules are imported when somebody uses it. Importing all, and building all commands, takes longer than most
commands themselves.
"""

from importlib import import_module

import typer

_MODULES: dict[str, tuple[str, ...]] = {
    "topic": ("topics.topic", "topics.keys", "topics.copy", "topics.trim", "topics.reassign", "nodes.damage"),
    "produce": ("records.produce",),
    "consume": ("records.consume",),
    "group": ("groups.group",),
    "queue": ("queues.queue", "queues.jobs"),
    "whoami": ("access.user",),
    "user": ("access.user",),
    "acl": ("access.acl",),
    "transaction": ("records.transaction",),
    "schema": ("records.schema",),
    "client": ("access.client",),
    "quota": ("access.quota",),
    "cluster": ("nodes.cluster",),
    "broker": ("nodes.broker",),
    "backup": ("tools.backup",),
    "mirror": (
        "mirror.mirror",
        "mirror.status",
        "mirror.check",
        "mirror.move_group",
        "mirror.promote",
        "mirror.lock_schemas",
    ),
    "bench": ("tools.bench",),
    "dev": ("tools.dev",),
    "debug": ("tools.debug",),
    "certificates": ("access.certificates",),
    "completion": ("completion",),
}
"""In the order of the help. The first module of a noun has its `app`, the others add commands to that."""
_COMMANDS = {"produce", "consume", "whoami", "completion"}
"""Those without verbs. Their module adds them to the program itself."""
NOUNS = tuple(_MODULES)
_complete = set[str]()


def add(program: typer.Typer, noun: str) -> None:
    """Add a noun with its verbs to the program."""
    first, *others = [import_module(f"penstock.client.cli.{module}") for module in _MODULES[noun]]
    if noun in _COMMANDS:
        first.register(program)
        return
    if noun not in _complete:
        _complete.add(noun)
        for module in others:
            module.register(first.app)
    program.add_typer(first.app, name=noun)
