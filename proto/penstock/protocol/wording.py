"""Numbers and lists in messages. With `commas`, a number has them between its thousands. Pure."""

from collections.abc import Sequence


def counted(count: int, noun: str, *, commas: bool = True) -> str:
    """Return a number with its noun: `1 member`, `2 members`."""
    return f"{count:{',' * commas}} {noun}{'s' * (count != 1)}"


def some(names: Sequence[object], most: int = 5, *, commas: bool = False) -> str:
    """Return the first names, and how many more there are: `a, b and 3 more`."""
    more = len(names) - most
    return ", ".join(map(str, names[:most])) + (f" and {more:{',' * commas}} more" if more > 0 else "")
