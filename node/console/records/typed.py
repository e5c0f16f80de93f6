"""Reads what people type into the console's forms for records. Pure. Its functions raise INVALID_ARGUMENT."""

import re

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

HEX = "hex:"
MAX_RANGES = 100
_RANGE = re.compile(r"\s*([0-9]{1,6})\s*(?:-\s*([0-9]{1,6})\s*)?")


def hex_of(text: str, field: str) -> bytes | None:
    """Return the bytes of a text as "hex:00ff", or None if it does not begin so."""
    if not text.startswith(HEX):
        return None
    try:
        return bytes.fromhex(text.removeprefix(HEX).strip().lower().removeprefix("0x"))
    except ValueError:
        raise PenstockError(
            Reason.INVALID_ARGUMENT, f"{field}: “{HEX}” must be followed by pairs of hexadecimal digits"
        ) from None


def bytes_of(text: str, field: str) -> bytes:
    """Return the bytes that a text stands for: those of its digits behind "hex:", or else its UTF-8."""
    data = hex_of(text, field)
    return text.encode() if data is None else data


def partitions_of(text: str, count: int) -> list[int]:
    """Return the partitions of a text as "0, 3-5", in order. An empty one means all."""
    parts = [part for part in text.split(",") if part.strip()]
    found: set[int] = set()
    for part in parts:
        match = _RANGE.fullmatch(part)
        first, last = (int(match[1]), int(match[2] or match[1])) if match else (0, count)
        if not first <= last < count or len(parts) > MAX_RANGES:
            advice = f"name up to {MAX_RANGES} of them or their ranges, as in: 0, 2-3"
            raise PenstockError(Reason.INVALID_ARGUMENT, f"the partitions are 0 to {count - 1}; {advice}")
        found.update(range(first, last + 1))
    return sorted(found or range(count))
