"""The nouns of the command line, such as `topic` in `penstock topic create`, and the modules that implement them.

A noun's modules are imported when somebody uses it. Importing all, and building all commands, takes longer than most
commands themselves.
"""

from importlib import import_module

import typer

_NOUNS = {
    "produce": ("Publish lines or rows as records.", "records.produce"),
    "consume": ("Print the records of topics.", "records.consume"),
    "get": ("Print the latest record of a key, or its history.", "records.get"),
    "whoami": ("Show who you are to the cluster, and how it knows.", "access.user"),
    "completion": ("Print the completion script for a shell.", "completion"),
    "topic": (
        "Create, inspect, change and delete topics.",
        "topics.topic topics.keys topics.copy topics.trim topics.reassign nodes.damage",
    ),
    "group": ("Inspect consumer groups, move and delete their offsets.", "groups.group"),
    "queue": ("Create and inspect queues, and handle their jobs.", "queues.queue queues.pause queues.jobs"),
    "user": ("Create users, and the tokens of programs.", "access.user"),
    "acl": ("Say who may do what.", "access.acl"),
    "transaction": ("Inspect transactions, and abort them.", "records.transaction"),
    "schema": ("Register schemas, and check what they may change.", "records.schema"),
    "client": ("The programs that use the cluster.", "access.client"),
    "quota": ("Limit what users, clients and teams use.", "access.quota"),
    "cluster": ("The cluster as a whole.", "nodes.cluster"),
    "broker": ("The cluster's nodes.", "nodes.broker"),
    "backup": ("Back up a cluster, and restore it.", "tools.backup"),
    "mirror": (
        "Copy topics of Kafka or of another cluster.",
        "mirror.mirror mirror.status mirror.check mirror.move_group mirror.promote mirror.lock_schemas",
    ),
    "bench": ("Measure the cluster under load.", "tools.bench"),
    "dev": ("A cluster on this machine, for development.", "tools.dev"),
    "debug": ("What a report of a problem needs.", "tools.debug"),
    "certificates": ("Certificates for TLS, for clusters that have none.", "access.certificates"),
}
"""Each noun's summary and modules, in the order of the help. The first module has the noun's `app`."""
SUMMARIES = {noun: summary for noun, (summary, _) in _NOUNS.items()}
_COMMANDS = {"produce", "consume", "get", "whoami", "completion"}
"""The commands without verbs. Their module adds them to the program itself."""
NOUNS = tuple(_NOUNS)
_added = set[str]()


def add(program: typer.Typer, noun: str, verb: str = "") -> None:
    """Add a noun with its verbs to the program. The modules after the one that has `verb` are left out."""
    main_name, *extra_modules = [f"penstock.cli.{module}" for module in _NOUNS[noun][1].split()]
    main_module = import_module(main_name)
    if noun in _COMMANDS:
        main_module.register(program)
        return
    for module in extra_modules:
        if module not in _added and all(one.name != verb for one in main_module.app.registered_commands):
            import_module(module).register(main_module.app)
            _added.add(module)
    program.add_typer(main_module.app, name=noun)
