"""The columns whose types the user declares: the names of types, and the conversion to them.

Such a column is first read as text, which holds any value, and then parsed. So a cell does not depend on its
neighbours, and numbers that were written as text, as in CSV, become numbers. Arrow's casts do not parse it: they let
numbers overflow, and do not say which text has failed.
"""

import math
import re
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Context, Decimal, Inexact, InvalidOperation
from functools import partial
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from penstock.client.checks import invalid
from penstock.client.tables.arrow_types import MAX_DECIMAL_DIGITS, TEXT

_NAMES = {"text": TEXT, "bytes": pa.binary(), "date": pa.date32(), "timestamp": pa.timestamp("us", "UTC")}
_NAMES |= {"int": pa.int64(), "float": pa.float64()}  # Arrow's own "float" has only 32 bits
_DECIMAL = re.compile(r"decimal(?:128)?\((\d{1,2}), ?(\d{1,2})\)")
_NUMBER = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?", re.I | re.A)
_NOT_FINITE = re.compile(r"[+-]?(inf|infinity|nan)", re.I)
_DATE = re.compile(r"\d{4}-\d\d-\d\d")
_TIME = re.compile(
    rf"{_DATE.pattern}([T ]\d\d(:\d\d(:\d\d(\.(?P<fraction>\d+))?)?)?(Z|[+-]\d\d(:?\d\d)?)?)?", re.I | re.A
)
_BOOLEANS = {"true": True, "1": True, "false": False, "0": False}
_FRACTION_DIGITS = {"s": 0, "ms": 3, "us": 6, "ns": 9}
_EPOCH, _SECOND = datetime(1970, 1, 1, tzinfo=UTC), timedelta(seconds=1)
_SCALARS = (
    types.is_boolean,
    types.is_integer,
    types.is_floating,
    types.is_decimal,
    types.is_date32,
    types.is_timestamp,
)


def declared_types(columns: Mapping[str, Any]) -> dict[str, pa.DataType]:
    """Return the Arrow type of each column. Raises InvalidRequestError."""
    return {name: _type_of(name, given) for name, given in columns.items()}


def _type_of(name: str, given: Any) -> pa.DataType:
    kind = given
    if isinstance(given, str):
        with suppress(ValueError):
            digits = _DECIMAL.fullmatch(given)
            kind = (
                pa.decimal128(*map(int, digits.groups())) if digits else _NAMES.get(given) or pa.type_for_alias(given)
            )
    if isinstance(kind, pa.DataType) and (kind in (TEXT, pa.binary()) or any(test(kind) for test in _SCALARS)):
        return kind
    choices = f"bool, int64, float64, decimal(DIGITS,SCALE) with up to {MAX_DECIMAL_DIGITS} digits, date, timestamp"
    raise invalid(f"column {name!r} cannot have the type {given!r}: choose {choices}, text or bytes")


def parsed(texts: pa.Array, kind: pa.DataType) -> tuple[pa.Array, dict[int, str]]:
    """Return texts or bytes as values of a type, and the reason for each row that is none. An empty text is null."""
    if kind in (TEXT, pa.binary()):
        with suppress(pa.ArrowInvalid):
            return texts.cast(kind), {}
    else:
        texts = pc.if_else(pc.equal(pc.binary_length(texts), 0), pa.scalar(None, texts.type), texts)
    distinct, parse = texts.dictionary_encode(), _parser(kind)
    given = distinct.dictionary.to_pylist()
    values = pa.array([_or_none(parse, text) for text in given], kind).take(distinct.indices)
    bad = pc.indices_nonzero(pc.and_(values.is_null(), texts.is_valid()))
    reason = f"is no {kind}"
    return values, {
        row: f"{text!r:.50} {reason}" for row, text in zip(bad.to_pylist(), texts.take(bad).to_pylist(), strict=True)
    }


def _or_none(parse: Callable[[str], Any], text: str | bytes) -> Any:
    try:
        return parse(text if isinstance(text, str) else text.decode())
    except ValueError, ArithmeticError:
        return None


def _parser(kind: pa.DataType) -> Callable[[str], Any]:
    """Return a function from a text to its value. It returns None or raises if the type does not hold the value."""
    if types.is_decimal(kind):
        return _decimal_parser(kind.precision, kind.scale)
    if types.is_integer(kind):
        lowest = -(2 ** (kind.bit_width - 1)) if types.is_signed_integer(kind) else 0
        return partial(_integer, _decimal_parser(MAX_DECIMAL_DIGITS, 0), range(lowest, lowest + 2**kind.bit_width))
    if types.is_floating(kind):
        return partial(_float, {16: "<e", 32: "<f", 64: "<d"}[kind.bit_width])
    if types.is_timestamp(kind):
        return partial(_timestamp, _FRACTION_DIGITS[kind.unit], kind.tz is not None)
    if types.is_date(kind):
        return lambda text: date.fromisoformat(text) if _DATE.fullmatch(text) else None
    return str if kind == TEXT else lambda text: _BOOLEANS.get(text.lower())


def _decimal_parser(digits: int, scale: int) -> Callable[[str], Decimal | None]:
    exact, step = Context(digits, traps=[Inexact, InvalidOperation]), Decimal(f"1E{-scale}")
    return lambda text: exact.quantize(Decimal(text), step) if _NUMBER.fullmatch(text) else None


def _integer(parse: Callable[[str], Decimal | None], allowed: range, text: str) -> int | None:
    number = parse(text)
    return int(number) if number is not None and int(number) in allowed else None


def _float(layout: str, text: str) -> float | None:
    if not _NUMBER.fullmatch(text):
        return float(text) if _NOT_FINITE.fullmatch(text) else None
    (number,) = struct.unpack(layout, struct.pack(layout, float(text)))
    return number if math.isfinite(number) and (number or not Decimal(text)) else None


def _timestamp(digits: int, has_zone: bool, text: str) -> int | None:
    """Return the units since 1970. A time without a zone is in UTC. Microseconds drop the digits after them."""
    if not (match := _TIME.fullmatch(text)):
        return None
    moment, fraction = datetime.fromisoformat(text.upper()), (match["fraction"] or "").rstrip("0")
    if (moment.tzinfo and not has_zone) or (len(fraction) > digits and digits != _FRACTION_DIGITS["us"]):
        return None
    seconds = (moment.replace(tzinfo=moment.tzinfo or UTC) - _EPOCH) // _SECOND
    units: int = seconds * 10**digits + int(fraction[:digits].ljust(digits, "0") or 0)
    return units if -(2**63) <= units < 2**63 else None
