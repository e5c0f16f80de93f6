"""Shows which users, tokens and ACLs are a mirror's copies. Where there is none, it adds nothing. Pure."""

from collections.abc import Iterable, Sequence
from typing import Any

from penstock.cli.common.output import OutputTable


def sources_text(origins: Iterable[str]) -> str | None:
    """Return the ids of the clusters that these origins name, or None if there is none."""
    return ",".join(dict.fromkeys(origin.rpartition("/")[0] for origin in origins)) or None


def table_with_copies(
    columns: Sequence[str], rows: Sequence[tuple[Any, ...]], column: str, cells: Sequence[str | None]
) -> OutputTable:
    """Return a table that has a last column with `cells`, unless all of them are empty."""
    if not any(cells):
        return OutputTable(tuple(columns), rows)
    return OutputTable((*columns, column), [(*row, cell) for row, cell in zip(rows, cells, strict=True)])


def copy_fields(**fields: object) -> dict[str, object]:
    """Return those fields of a JSON object that are not empty."""
    return {name: value for name, value in fields.items() if value}
