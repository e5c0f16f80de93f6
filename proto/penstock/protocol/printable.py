"""Makes free text, such as the name of a group or a client, safe to display."""

import re
import shlex

_CONTROLS = re.compile(r"\r(?!\n)|[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
"""Matches control characters other than tabs and line ends, and those that change the direction of text."""


def printable(text: str) -> str:
    """Escape control characters. Names of groups and clients are free text, and must not control the terminal."""
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else one.encode("unicode_escape").decode() for one in text)


def without_controls(lines: str) -> str:
    """Escape what would control a terminal in text that is laid out already. The escapes are JSON's: it stays valid."""
    return _CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", lines)


def shell_word(text: str) -> str:
    """Quote text as one word for a shell. It has no backtick, which would seem to end a suggested command."""
    if text.isprintable() and "`" not in text:
        return shlex.quote(text)
    data = text.encode(errors="surrogateescape")
    return "$'" + "".join(chr(one) if 32 <= one < 127 and one not in b"`'\\" else f"\\x{one:02x}" for one in data) + "'"


def command_line(command: str, *names: str, options: str = "") -> str:
    """Return a command to suggest. Whatever the names are, a shell and `penstock` take each for one argument."""
    words = [shell_word(name) for name in names]
    looks_like_option = any(name.startswith("-") for name in names)
    return " ".join(filter(None, (command, options, "--", *words) if looks_like_option else (command, *words, options)))
