"""The command line program `penstock`. Commands are a noun and a verb. Each noun has a module in one of these folders:

    topics    topic
    records   produce, consume, schema, transaction
    groups    group
    queues    queue
    access    user (with whoami), acl, quota, client, certificates
    nodes     cluster, broker
    mirror    mirror
    tools     backup, bench, dev, debug

`nouns` imports them on demand, `settings` has the global options, and `common` what else they share.

Results go to standard output, progress and errors to standard error. Exit codes: 0 success, 1 failure of any item,
2 wrong usage, 10 unhealthy, 11 a mirror was replaced, 130 interrupted. Uses only `penstock.client`.
"""

import functools
import os
import sys
from collections.abc import Callable, Sequence
from itertools import pairwise

import typer

from penstock.client.backup.errors import BackupError
from penstock.client.certificates.errors import CertificateError
from penstock.client.cli import nouns
from penstock.client.cli.common.output import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_USAGE,
    OutputError,
    accept_all_characters,
    report,
    say,
    show_json,
)
from penstock.client.cli.common.terminal import guard_terminal
from penstock.client.cli.completion import VARIABLE, enable
from penstock.client.cli.settings import root
from penstock.client.local.cluster import DevClusterError
from penstock.client.mirror.errors import MirrorError
from penstock.protocol.errors import PenstockError

_REASONS: dict[type[Exception], str] = {
    DevClusterError: "DEV_CLUSTER",
    BackupError: "BACKUP",
    CertificateError: "CERTIFICATES",
    MirrorError: "MIRROR",
}
"""Errors that no cluster has sent, and their reasons in JSON."""


@functools.cache
def _program(*chosen: str) -> typer.Typer:
    """Return the program with these nouns."""
    program = typer.Typer(
        help="Penstock: a durable, partitioned, replicated log.\n\n\b\nStart with: penstock dev up",
        no_args_is_help=True,
        add_completion=False,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["--help", "-h"]},
    )
    root(program)
    for noun in chosen:
        nouns.add(program, noun)
    return program


@functools.cache
def _command(*chosen: str) -> Callable[..., object]:
    return typer.main.get_command(_program(*chosen))


def __getattr__(name: str) -> typer.Typer:
    """Offer `app`, the whole program, without building it for those who need a single noun."""
    if name == "app":
        return _program(*nouns.NOUNS)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def run(arguments: Sequence[str]) -> int:
    """Run one command line, report its errors, and return its exit code."""
    as_json = _wants_json(arguments)
    try:
        code = _command(*_needed(arguments))(args=list(arguments), prog_name="penstock", standalone_mode=False)
        sys.stdout.flush()
    except PenstockError as error:
        report(error, as_json=as_json)
        return EXIT_FAILED
    except tuple(_REASONS) as error:
        _fail(next(name for kind, name in _REASONS.items() if isinstance(error, kind)), str(error), as_json=as_json)
        return EXIT_FAILED
    except typer.TyperException as error:
        if as_json:
            _fail("USAGE", error.format_message(), as_json=True)
        else:
            error.show()  # type: ignore[attr-defined]  # of the class behind every usage error
        return EXIT_USAGE
    except typer.Abort:
        say("penstock: cancelled")
        return EXIT_FAILED
    except BrokenPipeError:
        # The reader of the output has exited. Without this, Python reports an error when it flushes at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_OK
    except OutputError as error:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # likewise
        say(f"penstock: {error}")
        return EXIT_FAILED
    return code if isinstance(code, int) else EXIT_OK


def _needed(arguments: Sequence[str]) -> tuple[str, ...]:
    """Return the nouns that the arguments may name: the first one, or all, for example for help and completion."""
    if arguments and arguments[0] in nouns.NOUNS and VARIABLE not in os.environ:
        return (arguments[0],)
    return nouns.NOUNS


def _wants_json(arguments: Sequence[str]) -> bool:
    """Return whether JSON output was requested. Works before parsing, so that parse errors can be JSON too."""
    return "--format=json" in arguments or ("--format", "json") in pairwise(arguments)


def _fail(reason: str, message: str, *, as_json: bool) -> None:
    if as_json:
        show_json({"error": {"reason": reason, "message": message, "metadata": {}}})
    else:
        say(f"penstock: {message}")


def main() -> None:
    """Entry point."""
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")  # gRPC's own log is not for users; read with the first channel
    accept_all_characters()
    guard_terminal()
    if VARIABLE in os.environ:
        enable()
    sys.exit(run(sys.argv[1:]))
