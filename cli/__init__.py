"""The command line program `penstock`. Commands are a noun and a verb. Each noun has a module in one of these folders:

    topics    topic
    records   produce, consume, get, schema, transaction
    groups    group
    queues    queue
    access    user (with whoami), acl, quota, client, certificates
    nodes     cluster, broker
    mirror    mirror
    tools     backup, bench, dev, debug

`nouns` imports them on demand, `options` and `settings` have the global options, and `common` what else they share.

Results go to standard output, progress and errors to standard error. Exit codes: 0 success, 1 failure of any item,
2 wrong usage, 10 unhealthy or done only in part, 11 a mirror was replaced, 12 a key is absent, 130 interrupted. It
imports nothing of the node.
"""

import functools
import os
import sys
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup

from penstock._start import end_loading, import_eagerly
from penstock.backup.errors import BackupError
from penstock.cli import nouns
from penstock.cli.common.terminal import accept_all_characters, buffer_output, guard_terminal
from penstock.cli.completion import VARIABLE, enable
from penstock.cli.options import root
from penstock.client.certificates.errors import CertificateError
from penstock.mirror.errors import MirrorError
lazy from penstock.cli.common import output
lazy from penstock.client.local.cluster import DevClusterError
lazy from penstock.client.schemas.codec import MissingLibraryError
lazy from penstock.protocol.errors import PenstockError

_LONG_COMMANDS = ("backup", "bench", "consume", "mirror", "produce", "topic copy")
_LONG_OPTIONS = {"--watch", "--wait"}


def _may_run_for_long(args: Sequence[str]) -> bool:
    """Return whether a command imports as other programs do: at its start, apart from explicit lazy imports.

    An import must not lengthen a backup's pause of commits or a measured time, and a command must not load a part of a
    later version that is installed while it runs.
    """
    if "--help" in args:
        return False
    return args[0] in _LONG_COMMANDS or " ".join(args[:2]) in _LONG_COMMANDS or not _LONG_OPTIONS.isdisjoint(args)


class _Outline(TyperGroup):
    """The program with only the names and summaries of its nouns. It loads the noun that a command line names."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args[0] in nouns.NOUNS:
            if _may_run_for_long(args):
                import_eagerly()
            command = _command(*args[:2])
            end_loading()
            return args[0], command, args[1:]
        return super().resolve_command(ctx, args)


@functools.cache
def _program(*chosen: str, verb: str = "") -> typer.Typer:
    """Return the program with these nouns. With a verb, it may lack the other verbs."""
    program = typer.Typer(
        help="Penstock: a durable, partitioned, replicated log.\n\n\b\nStart with: penstock dev up",
        cls=TyperGroup if chosen else _Outline,
        no_args_is_help=True,
        add_completion=False,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["--help", "-h"]},
    )
    root(program)
    for noun in chosen:
        nouns.add(program, noun, verb)
    return program


@functools.cache
def _command(noun: str = "", verb: str = "") -> Any:
    """Return the command of a noun. Without a noun, return the top-level command, an `_Outline`."""
    if noun:
        return typer.main.get_group(_program(noun, verb=verb)).commands[noun]
    outline = typer.main.get_group(_program())
    for name, summary in nouns.SUMMARIES.items():
        outline.add_command(TyperCommand(name, short_help=summary, rich_markup_mode=None))
    return outline


def __getattr__(name: str) -> typer.Typer:
    """Offer `app`, the whole program, without building it for those who need a single noun."""
    if name == "app":
        return _program(*nouns.NOUNS)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def run(arguments: Sequence[str]) -> int:
    """Run one command line, report its errors, and return its exit code."""
    code = None
    try:
        code = _command()(args=list(arguments), prog_name="penstock", standalone_mode=False)
        sys.stdout.flush()
    except Exception as error:
        if (reported := _report(error, as_json=_wants_json(arguments))) is None:
            raise
        code = reported or code  # a closed pipe does not undo a failure
    return code if isinstance(code, int) else 0


def _report(error: Exception, *, as_json: bool) -> int | None:
    """Report an error and return the exit code, or None if the error is a bug."""
    reasons: dict[type, str] = {DevClusterError: "DEV_CLUSTER", BackupError: "BACKUP"}
    reasons |= {CertificateError: "CERTIFICATES", MirrorError: "MIRROR", typer.TyperException: "USAGE"}
    reasons |= {MissingLibraryError: "MISSING_LIBRARY"}
    reason = next((name for kind, name in reasons.items() if isinstance(error, kind)), None)
    if isinstance(error, BrokenPipeError | output.OutputError):
        # Without this, Python reports an error when it flushes at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    if isinstance(error, BrokenPipeError):  # the reader of the output has exited
        return output.EXIT_OK
    if isinstance(error, PenstockError):
        output.report(error, as_json=as_json)
    elif reason and as_json:
        message = error.format_message() if isinstance(error, typer.TyperException) else str(error)
        output.show_json({"error": {"reason": reason, "message": message, "metadata": {}}})
    elif reason == "USAGE":
        error.show()  # type: ignore[attr-defined]  # of the class behind every usage error
    elif reason or isinstance(error, output.OutputError | typer.Abort):
        output.say(f"penstock: {'cancelled' if isinstance(error, typer.Abort) else error}")
    else:
        return None
    return output.EXIT_USAGE if reason == "USAGE" else output.EXIT_FAILED


def _wants_json(arguments: Sequence[str]) -> bool:
    """Return whether JSON output was requested. Works before parsing, so that parse errors can be JSON too."""
    return "--format=json" in arguments or ("--format", "json") in pairwise(arguments)


def main() -> None:
    """Entry point."""
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")  # gRPC's own log is not for users; read with the first channel
    buffer_output()
    accept_all_characters()
    guard_terminal()
    if VARIABLE in os.environ:
        enable()
    sys.exit(run(sys.argv[1:]))
