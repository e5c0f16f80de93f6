"""`penstock completion`: prints the script for a shell's completion of commands and options."""

import os
from enum import StrEnum
from typing import Annotated

import typer
from typer.completion import get_completion_inspect_parameters

VARIABLE = "_PENSTOCK_COMPLETE"
"""The completion script calls `penstock` with this variable set; typer handles the call."""


class CompletionShell(StrEnum):
    """Supported shells."""

    BASH = "bash"
    ZSH = "zsh"
    FISH = "fish"
    POWERSHELL = "powershell"


def enable() -> None:
    """Register the shells with typer. Typer does this itself only with its own options, which this command replaces."""
    get_completion_inspect_parameters()


def completion(
    context: typer.Context, shell: Annotated[CompletionShell, typer.Argument(help="The shell to write the script for.")]
) -> int:
    """Print the completion script for a shell.

    \b
    Example: penstock completion bash > ~/.local/share/bash-completion/completions/penstock
    """
    enable()
    os.environ[VARIABLE] = f"source_{shell.value}"
    try:
        context.find_root().command.main(args=[], prog_name="penstock")  # prints the script and exits
    finally:
        del os.environ[VARIABLE]
    return 0


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command("completion")(completion)
