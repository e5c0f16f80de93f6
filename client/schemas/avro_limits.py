"""Protects the client from hostile Avro data: checks a value's depth and size before fastavro reads it.

A value can be nested more deeply than Python allows, and a few bytes can ask fastavro for billions of nulls.
Few schemas allow such values, and only their values need the check.
"""

from collections.abc import Mapping
from typing import Any

from penstock.client.schemas.codec import MAX_VALUE_DEPTH, NotFramedError, TooDeepError, read_zigzag

MAX_EMPTY_ITEMS = 10_000
"""The most items that take no bytes, in all arrays of a value together."""
_SIZES = {"null": 0, "boolean": 1, "float": 4, "double": 8}
RECORDS = ("record", "error")
_NESTED = ("record", "error", "array", "map")


def named_types(parsed: Any) -> Mapping[str, Any]:
    """Return the named types of a schema that `avro.parse` has returned."""
    forms = [one for one in _branches(parsed) if isinstance(one, dict)]
    return forms[0]["__named_schemas"] if forms else {}


def marked(form: Any, named: Mapping[str, Any]) -> Any:
    """Return a whole schema with its named types, and with the mark that keeps fastavro from parsing it again."""
    if isinstance(form, list):
        return [marked(branch, named) for branch in form]
    return {**form, "__fastavro_parsed": True, "__named_schemas": named} if isinstance(form, dict) else form


def defined(form: Any, named: Mapping[str, Any]) -> Any:
    """Return a type that is no union as a dictionary, also if it is given by its name."""
    return named.get(form, {"type": form}) if isinstance(form, str) else form


def needs_check(parsed: Any) -> bool:
    """Return whether a value of this schema can exceed a limit."""
    named, level = named_types(parsed), [parsed]
    items: list[Any] = []
    for _ in range(MAX_VALUE_DEPTH + 1):
        forms = (defined(one, named) for form in level for one in _branches(form))
        nested = {id(form): form for form in forms if form["type"] in _NESTED}.values()
        if not nested:
            return any(_takes_no_bytes(one, named) for one in items)
        level = [one for form in nested for one in _inside(form)]
        items += [form["items"] for form in nested if form["type"] == "array"]
    return True


def checked_end(parsed: Any, data: bytes, start: int = 0) -> int:
    """Return where the value at `start` ends. Raises ValueError if it exceeds a limit or does not fit the schema."""
    walk = _Walk(named_types(parsed), data, start)
    try:
        walk.skip(parsed, 0)
    except NotFramedError:
        raise ValueError("a number that its schema needs is incomplete") from None
    return walk.at


class _Walk:
    """One pass over the bytes of a value, which skips them without decoding."""

    def __init__(self, named: Mapping[str, Any], data: bytes, start: int) -> None:
        self._named, self._data, self.at = named, data, start
        self._empty_items = 0

    def skip(self, form: Any, depth: int) -> None:
        """Move past a value that is inside `depth` others."""
        while isinstance(form, list):
            if not 0 <= (index := self._number()) < len(form):
                raise ValueError(f"a union of its schema has no branch {index}")
            form = form[index]
        form = defined(form, self._named)
        kind = form["type"]
        if kind in ("int", "long", "enum"):
            self._number()
        elif kind in ("bytes", "string"):
            self._skip_bytes(self._number())
        elif kind not in _NESTED:
            self._skip_bytes(form["size"] if kind == "fixed" else _SIZES[kind])
        elif depth == MAX_VALUE_DEPTH:
            raise TooDeepError
        elif kind in ("array", "map"):
            self._skip_blocks(_inside(form), depth + 1)
        else:
            for field in form["fields"]:
                self.skip(field["type"], depth + 1)

    def _skip_blocks(self, entry: list[Any], depth: int) -> None:
        while count := self._number():
            if count < 0:
                self._number()  # the size of the block, which fastavro ignores too
            for _ in range(abs(count)):
                before = self.at
                for form in entry:
                    self.skip(form, depth)
                self._empty_items += self.at == before
                if self._empty_items > MAX_EMPTY_ITEMS:
                    raise ValueError(f"it has more than {MAX_EMPTY_ITEMS:,} items that take no bytes")

    def _number(self) -> int:
        number, self.at = read_zigzag(self._data, self.at)
        return number

    def _skip_bytes(self, count: int) -> None:
        if not 0 <= count <= len(self._data) - self.at:
            raise ValueError("it is shorter than its schema says")
        self.at += count


def _branches(form: Any) -> list[Any]:
    return [one for branch in form for one in _branches(branch)] if isinstance(form, list) else [form]


def _inside(form: Any) -> list[Any]:
    """Return the types in an item of an array, in an entry of a map, or in a record."""
    if form["type"] == "array":
        return [form["items"]]
    return ["string", form["values"]] if form["type"] == "map" else [field["type"] for field in form["fields"]]


def _takes_no_bytes(form: Any, named: Mapping[str, Any]) -> bool:
    if isinstance(form, list):
        return False
    form = defined(form, named)
    if form["type"] in RECORDS:
        return all(_takes_no_bytes(one, named) for one in _inside(form))
    return bool(form["type"] == "null" or (form["type"] == "fixed" and form["size"] == 0))
