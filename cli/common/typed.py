"""Tells a command that a person has typed from one that a script runs, although both have the terminal.

A shell with job control gives a typed command a process group of its own, and puts that in the foreground. A script's
commands stay in the script's group. But `set -m`, `sudo` and the init of a container make such groups too, so the
parent must also be a shell that reads its commands from the terminal.
A launcher such as `uv run` leads the group in the command's place, and its arguments end with the command's.

The leader of a session has a terminal that was made for it alone, as by `kubectl exec -it` or `ssh -t`. Who has asked
for that terminal cannot be seen from here. It counts as a person, since the questions guard against a loss.
"""

import os
import re
import sys
from collections.abc import Sequence
from itertools import pairwise

from penstock._system import command_line

_WITH_VALUE = {"--rcfile", "--init-file", "--init-command", "-o", "+o", "-O", "+O"}
"""The options of interactive shells that a value follows."""


def is_typed() -> bool:
    """Return whether a person has probably started this process in the foreground, and would see a question."""
    if os.name != "posix" or not (sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    try:
        leader = os.tcgetpgrp(sys.stdin.fileno())
    except OSError:  # the input is not this process's own terminal
        return False
    if leader != os.getpid():
        arguments = sys.argv[1:]
        return leader == os.getpgrp() and list(command_line(leader))[-len(arguments) :] == arguments
    return os.getsid(0) == leader or is_interactive(command_line(os.getppid()))


def is_interactive(arguments: Sequence[str]) -> bool:
    """Return whether the command line of a shell names neither a script nor a command."""
    words = [word for before, word in pairwise(arguments) if before not in _WITH_VALUE]
    return bool(arguments) and all(word.startswith(("-", "+")) and not re.match(r"-[a-z]*c", word) for word in words)
