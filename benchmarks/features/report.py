"""The results as a table in Markdown. Pure. A cell has the median of the rounds, and their range in parentheses."""

from collections.abc import Sequence
from statistics import median

from benchmarks.features.results import GROWTH, Cost, Method, RowResult, Statistic

_LEFT, _RIGHT = "---", "---:"
_COLUMNS = {
    "row": _LEFT, "what": _LEFT, "CPU time: client + nodes": _RIGHT, "baseline": _LEFT, "its CPU time": _RIGHT,
    "ratio": _RIGHT, f"{GROWTH} N over N": _RIGHT, "aim": _LEFT,
}  # fmt: skip


def head(*, has_before: bool = False) -> list[str]:
    """Return the first two lines of the table."""
    columns = _COLUMNS | ({"before": _RIGHT} if has_before else {})
    return [_line(list(columns)), _line(list(columns.values()))]


def line(row: RowResult) -> str:
    """Return a row's line of the table."""
    return _line(_cells(row))


def markdown(rows: Sequence[RowResult], before: Sequence[RowResult] = ()) -> list[str]:
    """Return the table, and its notes. With `before`, a last column has the same rows' statistics of another run."""
    earlier = {row.name: row for row in before}
    lines = [_line([*_cells(row), _before(earlier.get(row.name))]) if before else line(row) for row in rows]
    return [*head(has_before=bool(before)), *lines, *notes(rows)]


def notes(rows: Sequence[RowResult]) -> list[str]:
    """Return what follows the table: the rows that have no statistics, with the reason."""
    found = [f"- `{row.name}` was skipped: {row.skipped}" for row in rows if row.skipped]
    found += [f"- `{row.name}` failed: {' '.join(row.error.split())}" for row in rows if row.error]
    return ["", *found] if found else []


def duration(seconds: float) -> str:
    """Return a time with its unit."""
    factor, unit = (1e6, "µs") if abs(seconds) < 1e-3 else (1e3, "ms") if abs(seconds) < 1 else (1, "s")
    return f"{_number(seconds * factor)} {unit}"


def _cells(row: RowResult) -> list[str]:
    name = f"`{row.name}`"
    if not row.rounds:
        return [name, row.title, "failed" if row.error else "skipped", row.against, "", "", "", _aim(row)]
    ours = [row.cost(one.ours) for one in row.rounds]
    theirs = [row.cost(one.baseline) for one in row.rounds if one.baseline]
    unit = f"with {GROWTH * row.n:,} {row.unit}s" if row.method is Method.AMONG else f"a {row.unit}"
    ratio, growth = (_spread(row.values(statistic)) for statistic in (Statistic.RATIO, Statistic.GROWTH))
    return [name, row.title, f"{_parts(ours)} {unit}", row.against, _parts(theirs), ratio, growth, _aim(row)]


def _parts(costs: Sequence[Cost]) -> str:
    if not costs:
        return ""
    client_s, servers_s = median(cost.client_s for cost in costs), median(cost.servers_s for cost in costs)
    return f"{duration(max(0, client_s))} + {duration(max(0, servers_s))}"


def _aim(row: RowResult) -> str:
    if row.aim is None:
        return ""
    most, statistic = row.aim
    aim = f"{duration(most)} from start to end" if statistic is Statistic.ELAPSED else f"{statistic} {most:g}"
    if not (values := row.values(statistic)):
        return aim
    verdict = "met" if median(values) <= most else "**missed**"
    return f"{aim}: {verdict}" + (f" with {duration(median(values))}" if statistic is Statistic.ELAPSED else "")


def _before(row: RowResult | None) -> str:
    """Return the statistic that has the aim. Without one, that is the ratio, or else the growth."""
    if row is None:
        return ""
    statistic = row.aim.statistic if row.aim else Statistic.RATIO if row.against else Statistic.GROWTH
    if not (values := row.values(statistic)):
        return ""
    return duration(median(values)) if statistic is Statistic.ELAPSED else f"{statistic} {_number(median(values))}"


def _spread(values: Sequence[float]) -> str:
    if len(values) < 2:
        return "".join(map(_number, values))
    return f"{_number(median(values))} ({_number(min(values))} to {_number(max(values))})"


def _number(value: float) -> str:
    return f"{value:,.{0 if value >= 100 or not value else 1 if value >= 1 else 2}f}"


def _line(cells: Sequence[str]) -> str:
    return "| " + " | ".join(cells) + " |"
