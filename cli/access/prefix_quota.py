"""The part of `penstock quota` for prefixes of names: reads their limits, and shows them with their usage."""

import re
import shlex
from collections.abc import Iterable, Sequence
from fractions import Fraction
from typing import Any

import typer

from penstock.cli.common.arguments import UNITS
from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, Cell, OutputTable, ask, printable, show
from penstock.cli.settings import Format, Settings
from penstock.client import Admin, InvalidRequestError, PenstockError, QuotaUsage
from penstock.protocol.prefix_quotas import KEYS, MAX_LIMIT, QuotaKey
from penstock.protocol.reasons import Reason

COLUMNS = ("prefix", "limit", "value", "used", "percent", "state")
_RATE_OPTIONS = {
    "producer_byte_rate": "--user NAME",
    "consumer_byte_rate": "--user NAME",
    "request_percentage": "--user NAME",
    "connection_creation_rate": "--ip ADDRESS",
    "connections": "--ip ADDRESS",
}
"""The limits that no prefix can have, each with an option that it goes with."""
_SIZE_UNITS = UNITS | {"T": 10**12, "Ti": 2**40}
_COUNT_UNITS = {unit: factor for unit, factor in UNITS.items() if not unit.endswith("i")}
_AMOUNT = re.compile(r"([0-9]{1,20}(?:\.[0-9]{1,20})?)([A-Za-z]*)")


def set_limits(settings: Settings, prefix: str, texts: Sequence[str]) -> int:
    """Run `penstock quota set` with --prefix."""
    _check_keys("set", texts, prefix)
    limits = dict(map(limit_of, texts))

    async def once(admin: Admin) -> int:
        await admin.set_prefix_quota(prefix, limits, validate_only=settings.dry_run)
        said = ", ".join(f"{key}={_amount(key, limit, limit)}" for key, limit in limits.items())
        verb = "could have" if settings.dry_run else "has"
        document = {"prefix": prefix, "limits": limits, "dry_run": settings.dry_run}
        show(settings, document, f"prefix {printable(prefix)} {verb} {said}")
        return EXIT_OK

    return ask(settings, once)


def remove_limits(settings: Settings, prefix: str, keys: Sequence[str]) -> int:
    """Run `penstock quota remove` with --prefix. No keys stand for all."""
    _check_keys("remove", keys, prefix)

    async def once(admin: Admin) -> int:
        removed = await admin.remove_prefix_quota(prefix, keys or None, validate_only=settings.dry_run)
        verb = "would have" if settings.dry_run else "has"
        text = f"prefix {printable(prefix)} {verb} no {' and no '.join(removed)} any more"
        document = {"prefix": prefix, "removed": removed, "dry_run": settings.dry_run}
        show(settings, document, text if removed else "there is no such limit")
        return EXIT_OK if removed else EXIT_FAILED

    return ask(settings, once)


def check_without_prefix(verb: str, texts: Sequence[str], *, names_somebody: bool) -> None:
    """Refuse limits of prefixes in a command without --prefix.

    The error is of the kind that any other wrong limit gets there, so that the exit code is the same.
    """
    if misplaced := [text for text in texts if _key(text) in KEYS]:
        right = f"penstock quota {verb} {shlex.join(misplaced)} --prefix PREFIX"
        message = f"{_key(misplaced[0])} is a limit of a prefix of names, and needs a command with --prefix: {right}"
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, message) if names_somebody else typer.BadParameter(message)


def _check_keys(verb: str, texts: Sequence[str], prefix: str) -> None:
    if rate := next((text for text in texts if _key(text) in _RATE_OPTIONS), None):
        right = [f"penstock quota {verb} {shlex.quote(rate)} {_RATE_OPTIONS[_key(rate)]}"]
        if kept := [text for text in texts if _key(text) in KEYS]:
            right.append(f"penstock quota {verb} {shlex.join(kept)} --prefix {shlex.quote(prefix)}")
        raise typer.BadParameter(f"{_key(rate)} limits clients, not a prefix: {', and '.join(right)}")
    if unknown := [text for text in texts if _key(text) not in KEYS]:
        raise typer.BadParameter(f"a prefix has no limit {_key(unknown[0])!r}; there are {', '.join(KEYS)}")


def _key(text: str) -> str:
    return text.partition("=")[0]


def limit_of(text: str) -> tuple[str, int]:
    """Read a limit, as stored_bytes=200G or partitions=1k. A count takes no unit that is a power of 1024."""
    key, _, value = text.partition("=")
    is_size = key == QuotaKey.STORED_BYTES
    units = {"": 1, **(_SIZE_UNITS if is_size else _COUNT_UNITS)}
    parts = _AMOUNT.fullmatch(value)
    amount = Fraction(parts[1]) * units[parts[2]] if parts and parts[2] in units else None
    if amount is None or amount > MAX_LIMIT or not (is_size or amount.denominator == 1):
        kind = f"a number of bytes, as {key}=200G" if is_size else f"a whole number, as {key}=1000"
        raise typer.BadParameter(f"{text!r} is not {kind}; the units are {', '.join(filter(None, units))}")
    return key, int(amount)


async def visible_usages(admin: Admin) -> list[QuotaUsage]:
    """Return the limits that the user may see."""
    try:
        return await admin.list_prefix_quotas()
    except PenstockError as error:
        if error.reason is Reason.ACCESS_DENIED:
            return []
        raise


def usage_document(usages: Iterable[QuotaUsage]) -> list[dict[str, Any]]:
    """Return an object for each prefix, with its limits and their usage by key."""
    prefixes: dict[str, dict[str, Any]] = {}
    for usage in usages:
        entry = prefixes.setdefault(usage.prefix, {"prefix": usage.prefix, "limits": {}, "used": {}})
        entry["limits"][usage.key], entry["used"][usage.key] = usage.limit, usage.used
    return list(prefixes.values())


def with_usages(settings: Settings, rates: OutputTable, usages: Iterable[QuotaUsage]) -> list[OutputTable | str]:
    """Return the rates, and a row for each limit of a prefix. Programs get one table, whose first columns stay."""
    if settings.format is not Format.TSV:
        table = OutputTable(COLUMNS, [_row(usage, exact=False) for usage in usages])
        return [rates, "", table] if rates.rows else [table]
    columns = (*rates.columns, *(name for name in COLUMNS if name not in rates.columns))
    rows = [dict(zip(rates.columns, row, strict=True)) for row in rates.rows]
    rows += [dict(zip(COLUMNS, _row(usage, exact=True), strict=True)) for usage in usages]
    return [OutputTable(columns, [tuple(map(row.get, columns)) for row in rows])]


def _row(usage: QuotaUsage, *, exact: bool) -> tuple[Cell, ...]:
    prefix, key, limit, used = usage
    amounts = [number if exact or number is None else _amount(key, number, limit) for number in (limit, used)]
    percent = 100 * used // limit if used is not None and limit else None
    return prefix, key, *amounts, percent, "reached" if usage.is_reached else "near" if usage.is_near else None


def _amount(key: str, number: int, limit: int) -> str:
    """Write a size in the largest unit that gives its limit exactly, rounded down to a tenth."""
    fitting = [unit for unit, factor in _SIZE_UNITS.items() if limit and limit % factor == 0]
    if key != QuotaKey.STORED_BYTES or not fitting:
        return str(number)
    unit = max(fitting, key=_SIZE_UNITS.__getitem__)
    whole, tenths = divmod(10 * number // _SIZE_UNITS[unit], 10)
    return f"{whole}{unit}" if number % _SIZE_UNITS[unit] == 0 else f"{whole}.{tenths}{unit}"
