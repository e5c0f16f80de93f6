"""Write `messages/`, a module for each API of `layouts.txt`, or with --check compare with the committed modules.

A request is only read and a response only written; data inside of other messages goes both ways.
"""

import sys
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from pathlib import Path

from penstock.node.kafka.schemas import layouts
from penstock.node.kafka.schemas.layouts import FieldSpec, MessageSpec, snake

# ---- readers and writers of structs: versions with the same layout share one

FIXED = {
    "bool": "?",
    "int8": "b",
    "int16": "h",
    "uint16": "H",
    "int32": "i",
    "int64": "q",
    "float64": "d",
    "uuid": "16s",
}
"""Types of a fixed size, by their letter in `struct`."""
WIDTHS = {"int8": 1, "int16": 2, "int32": 4, "int64": 8}
TEXTS = {"string": "string", "bytes": "data", "records": "records"}
"""Types with a size before them, by the name of their functions in wire.py."""
NULL = {"string": '""', "bytes": 'b""', "records": "()", "bool": "False", "uuid": "bytes(16)", "float64": "0.0"}


def default(message: MessageSpec, field: FieldSpec) -> str:
    """Return the value of a field that a version lacks, as Python code."""
    if field.default == "null" or (field.item == "records" and message.name.endswith("Request")):
        return "None"
    if field.is_array:
        return "()"
    if field.item in message.structs:
        return "None" if field.nullable.last >= 0 else f"_no_{field.item}"
    if field.item == "string":
        return f'"{field.default}"'
    if field.item == "bool":
        return str(field.default.lower() == "true")
    return str(int(field.default, 0)) if field.default else NULL.get(field.item, "0")


class CodecGenerator:
    """A generator of the functions that read, or write, a message, in the order in which they must be defined."""

    def __init__(self, message: MessageSpec, verb: str) -> None:
        self.message = message
        self._verb = verb
        self._names: dict[str, str] = {}  # by the code, without the first line
        self.structs: set[str] = set()
        """Formats of struct.Struct that the functions use."""

    @property
    def code(self) -> str:
        """All functions."""
        return "\n\n".join(name_and_arguments + body for body, name_and_arguments in self._names.items())

    def function(self, struct: str, version: int) -> str:
        """Return the name of the function for a version of a struct, after writing it where it is new."""
        lines = list(self._reader(struct, version) if self._verb == "read" else self._writer(struct, version))
        body = "\n".join("    " + line for line in lines) + "\n"
        arguments = "f, p" if self._verb == "read" else "o, m"
        if body not in self._names:
            taken = sum(1 for head in self._names.values() if head.startswith(f"def _{self._verb}_{struct}_"))
            self._names[body] = f"def _{self._verb}_{struct}_{taken}({arguments}):\n"
        return self._names[body].removeprefix("def ").partition("(")[0]

    def fixed(self, letters: str, method: str) -> str:
        """Return the name of a struct's method for numbers in a row."""
        self.structs.add(letters)
        return f"_{method}_{letters.replace('?', 'o')}"

    def _runs(self, struct: str, version: int) -> Iterator[tuple[bool, list[FieldSpec]]]:
        """Group the untagged fields into runs: consecutive fixed-size fields together, and every other field alone."""
        plain = [field for field in self.message.structs[struct] if field.is_plain(version)]
        for fixed, run in groupby(plain, lambda field: field.item in FIXED and not field.is_array):
            if fixed:
                yield True, list(run)
            else:
                yield from ((False, [field]) for field in run)

    # Readers

    def _reader(self, struct: str, version: int) -> Iterator[str]:
        fields = self.message.structs[struct]
        for fixed, run in self._runs(struct, version):
            if fixed:
                letters = "".join(FIXED[field.item] for field in run)
                names = ", ".join(field.name for field in run) + ("," if len(run) == 1 else "")
                yield f"{names} = {self.fixed(letters, 'unpack')}(f, p)"
                yield f"p += {_width(letters)}"
            else:
                yield from self._read_field(run[0], version)
        if version in self.message.flexible:
            yield from self._read_tags([field for field in fields if field.is_tagged(version)], version)
        values = [field.name if version in field.versions else default(self.message, field) for field in fields]
        yield f"return _new({struct}, ({', '.join(values)}{',' if len(values) == 1 else ''})), p"

    def _read_field(self, field: FieldSpec, version: int) -> Iterator[str]:
        compact = "c" if version in self.message.flexible else ""
        nullable = version in field.nullable
        if field.is_array:
            yield f"n, p = get_{compact}count(f, p)"
            call = f"{field.name}, p = {self._read_items(field, version)}"
            if nullable:
                yield f"if n < 0: {field.name} = None"
                yield f"else: {call}"
            else:
                yield call
        elif field.item in self.message.structs:
            call = f"{field.name}, p = {self.function(field.item, version)}(f, p{' + 1' if nullable else ''})"
            if nullable:
                yield f"if f[p] > 127: {field.name} = None; p += 1"
                yield f"else: {call}"
            else:
                yield call
        else:
            yield f"{field.name}, p = get_{compact}{'n' if nullable else ''}{TEXTS[field.item]}(f, p)"

    def _read_items(self, field: FieldSpec, version: int) -> str:
        if field.item in WIDTHS:
            return f'get_numbers(f, p, n, "{FIXED[field.item]}", {WIDTHS[field.item]})'
        if field.item in self.message.structs:
            return f"get_items(f, p, n, {self.function(field.item, version)})"
        compact = "c" if version in self.message.flexible else ""
        return f"get_items(f, p, n, get_{'uuid' if field.item == 'uuid' else compact + TEXTS[field.item]})"

    def _read_tags(self, tagged: Sequence[FieldSpec], version: int) -> Iterator[str]:
        if not tagged:
            yield "if f[p]: p = get_tags(f, p)[1]"
            yield "else: p += 1"
            return
        yield from (f"{field.name} = {default(self.message, field)}" for field in tagged)
        yield "if not f[p]: p += 1"
        yield "else:"
        yield "    t, p = get_tags(f, p)"
        for field in tagged:
            yield f"    if {field.tag} in t:"
            yield f"        f, q, p = t[{field.tag}], p, 0"
            if field.item in FIXED and not field.is_array:
                yield f"        {field.name}, = {self.fixed(FIXED[field.item], 'unpack')}(f, p)"
            else:
                yield from ("        " + line for line in self._read_field(field, version))
            yield "        p = q"

    # Writers

    def _writer(self, struct: str, version: int) -> Iterator[str]:
        fields = self.message.structs[struct]
        names = ", ".join(field.name if version in field.versions else "_" for field in fields)
        if fields:
            yield f"{names}{',' if len(fields) == 1 else ''} = m"
        for fixed, run in self._runs(struct, version):
            if fixed:
                letters = "".join(FIXED[field.item] for field in run)
                yield f"o += {self.fixed(letters, 'pack')}({', '.join(field.name for field in run)})"
            else:
                yield from self._write_field(run[0], version, "o")
        if version in self.message.flexible:
            yield from self._write_tags([field for field in fields if field.is_tagged(version)], version)
        elif not any(field.is_plain(version) for field in fields):
            yield "pass"

    def _write_field(self, field: FieldSpec, version: int, out: str) -> Iterator[str]:
        compact = "c" if version in self.message.flexible else ""
        nullable = version in field.nullable
        if field.is_array:
            if nullable:
                yield f"if {field.name} is None: put_{compact}count({out}, -1)"
                yield "else:"
            indent = "    " if nullable else ""
            yield f"{indent}put_{compact}count({out}, len({field.name}))"
            yield from (indent + line for line in self._write_items(field, version, out))
        elif field.item in self.message.structs:
            call = f"{self.function(field.item, version)}({out}, {field.name})"
            if nullable:
                yield f"if {field.name} is None: {out}.append(255)"
                yield f"else: {out}.append(1); {call}"
            else:
                yield call
        else:
            yield f"put_{compact}{'n' if nullable else ''}{TEXTS[field.item]}({out}, {field.name})"

    def _write_items(self, field: FieldSpec, version: int, out: str) -> Iterator[str]:
        if field.item in WIDTHS:
            yield f'put_numbers({out}, {field.name}, "{FIXED[field.item]}")'
            return
        if field.item in self.message.structs:
            call = f"{self.function(field.item, version)}({out}, i)"
        elif field.item == "uuid":
            call = f"{out} += i"
        else:
            call = f"put_{'c' if version in self.message.flexible else ''}{TEXTS[field.item]}({out}, i)"
        yield f"for i in {field.name}: {call}"

    def _write_tags(self, tagged: Sequence[FieldSpec], version: int) -> Iterator[str]:
        if not tagged:
            yield "o.append(0)"
            return
        yield "t = []"
        for field in sorted(tagged, key=lambda field: field.tag):
            value = default(self.message, field)
            yield f"if {field.name}:" if value == "()" else f"if {field.name} != {value}:"
            yield "    v = WriteBuffer()"
            if field.item in FIXED and not field.is_array:
                yield f"    v += {self.fixed(FIXED[field.item], 'pack')}({field.name})"
            else:
                yield from ("    " + line for line in self._write_field(field, version, "v"))
            yield f"    t.append(({field.tag}, v))"
        yield "put_tags(o, t)"


def _width(letters: str) -> int:
    sizes = {"?": 1, "b": 1, "h": 2, "H": 2, "i": 4, "q": 8, "d": 8}
    return sum(map(sizes.__getitem__, letters.replace("16s", ""))) + 16 * letters.count("16s")


# ---- the modules

MESSAGES = Path(__file__).parents[1] / "messages"
READ, WRITE = "read", "write"
_TYPES = {"string": "str", "bytes": "bytes", "bool": "bool", "uuid": "bytes", "float64": "float"}

HEAD = '''"""{names} of Kafka, generated by schemas/generate.py: do not edit. Its protocol guide explains them."""

# ruff: noqa
# mypy: disable-error-code="no-untyped-def, no-untyped-call"
from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import NamedTuple

from penstock.node.kafka.wire import *  # noqa: F403

_new = tuple.__new__
'''


def module(messages: list[tuple[MessageSpec, tuple[str, ...]]]) -> str:
    """Return the code of a module with these messages, each with the verbs that it is generated for."""
    classes: dict[str, str] = {}
    functions, ends, formats = [], [], set()
    for message, verbs in messages:
        for name, fields in message.structs.items():
            text = _class(message, name, fields)
            if classes.setdefault(name, text) != text:
                raise ValueError(f"two structs are called {name}")
        tables = {READ: "{}", WRITE: "{}"}
        for verb in verbs:
            found = CodecGenerator(message, verb)
            versions = range(message.versions.first, message.versions.last + 1)
            table = {version: found.function(message.name, version) for version in versions}
            tables[verb] = "{" + ", ".join(f"{version}: {name}" for version, name in table.items()) + "}"
            functions.append(found.code)
            formats |= found.structs
        constant = snake(message.name).upper()
        ends.append(
            f"{constant} = MessageCodec({message.name}, {message.flexible.first}, {tables[READ]}, {tables[WRITE]})\n"
        )
    structs = "".join(
        f'_pack_{name}, _unpack_{name} = Struct(">{letters}").pack, Struct(">{letters}").unpack_from\n'
        for letters in sorted(formats)
        for name in [letters.replace("?", "o")]
    )
    names = " and ".join(message.name for message, _ in messages)
    return "\n\n".join([HEAD.format(names=names) + structs, *classes.values(), *functions, "".join(ends)])


def apart(message: MessageSpec, other: MessageSpec) -> MessageSpec:
    """Return the message with longer names for those structs that differ from their namesakes in `other`."""
    clashing = [name for name, fields in message.structs.items() if other.structs.get(name, fields) != fields]
    names = {name: message.name + name for name in clashing}
    structs = {
        names.get(name, name): tuple(replace(field, item=names.get(field.item, field.item)) for field in fields)
        for name, fields in message.structs.items()
    }
    return replace(message, structs=structs)


def modules() -> dict[str, str]:
    """Return the code of all modules by file name."""
    found = {"__init__.py": '"""Kafka\'s messages, a module for each API, generated by schemas/generate.py."""\n'}
    messages = layouts.committed()
    for name, message in messages.items():
        if name.endswith("Request"):
            api = name.removesuffix("Request")
            response = apart(messages[f"{api}Response"], message)
            found[f"{snake(api)}.py"] = module([(message, (READ,)), (response, (WRITE,))])
        elif not name.endswith("Response"):
            found[f"{snake(name)}.py"] = module([(message, (READ, WRITE))])
    return found


def _class(message: MessageSpec, name: str, fields: tuple[FieldSpec, ...]) -> str:
    lines = [f"    {field.name}: {_type(message, field)} = {default(message, field)}" for field in fields]
    used = any(f"_no_{name}" == default(message, field) for fields in message.structs.values() for field in fields)
    constant = f"\n\n_no_{name} = {name}()\n" if used else ""
    return f"class {name}(NamedTuple):\n" + "\n".join(lines or ["    pass"]) + "\n" + constant


def _type(message: MessageSpec, field: FieldSpec) -> str:
    if field.item == "records":
        return ("memoryview" if message.name.endswith("Request") else "Sequence[Buffer]") + " | None"
    found = field.item if field.item in message.structs else _TYPES.get(field.item, "int")
    if field.is_array:
        found = f"Sequence[{found}]"
    return f"{found} | None" if field.nullable.last >= 0 or field.default == "null" else found


def main() -> int:
    """Return the exit code: 1 when --check found a difference."""
    fresh = modules()
    committed = {path.name: path.read_text() for path in MESSAGES.glob("*.py")}
    if "--check" not in sys.argv:
        for name in committed.keys() - fresh.keys():
            (MESSAGES / name).unlink()
        for name, text in fresh.items():
            (MESSAGES / name).write_text(text)
        return 0
    stale = sorted(name for name in fresh.keys() | committed.keys() if fresh.get(name) != committed.get(name))
    if stale:
        print("node/kafka/messages differs from layouts.txt; run `make proto`:", *stale, sep="\n  ")
    return 1 if stale else 0


if __name__ == "__main__":
    sys.exit(main())
