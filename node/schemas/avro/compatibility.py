"""Compares two schemas by the rules of "Schema Resolution" in the Avro specification 1.12. Pure.

A reader resolves the first branch of its union that matches, and what matches is decided without looking into records.
So no pair of types depends on a choice made elsewhere: each pair is compared once, in a queue instead of by recursion.

Unlike in the specification, types that match must also have the same logical type: a date is no number of milliseconds.
"""

from collections import deque
from collections.abc import Iterator, Sequence

from penstock.node.schemas.format import CompatibilityProblem
from penstock.protocol.schemas.avro_types import (
    NO_DEFAULT,
    AvroArrayOrMap,
    AvroEnum,
    AvroField,
    AvroFixed,
    AvroPrimitive,
    AvroRecord,
    AvroUnion,
    Type,
    decimal_of,
    logical_type_of,
)

# ---- matching types
#
# Which types match, as the Avro specification defines it: without looking into what they contain.

PROMOTIONS = {
    "int": ("long", "float", "double"),
    "long": ("float", "double"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}
"""The types to which a reader may promote each primitive type of the writer."""


def mismatch(reader: Type, writer: Type) -> tuple[str, str] | None:
    """Return the rule and a message if the types do not match. Neither may be a union."""
    if reader.kind != writer.kind and reader.kind not in PROMOTIONS.get(writer.kind, ()):
        return "type_mismatch", f"The writer's {shown(writer)} cannot be read as {shown(reader)}"
    if not _names_match(reader, writer):
        return "name_mismatch", f"The writer's {shown(writer)} is no {shown(reader)}, which has no such alias"
    if isinstance(reader, AvroFixed) and isinstance(writer, AvroFixed) and reader.size != writer.size:
        return "fixed_size_mismatch", f"{shown(reader)} has {reader.size} bytes, the writer's has {writer.size}"
    return _decimal_mismatch(reader, writer)


def _names_match(reader: Type, writer: Type) -> bool:
    if not isinstance(reader, AvroRecord | AvroEnum | AvroFixed) or not isinstance(
        writer, AvroRecord | AvroEnum | AvroFixed
    ):
        return True
    return reader.simple_name == writer.simple_name or writer.name in reader.aliases


def _decimal_mismatch(reader: Type, writer: Type) -> tuple[str, str] | None:
    read, written = decimal_of(reader), decimal_of(writer)
    if read is None or written is None or (read[0] >= written[0] and read[1] == written[1]):
        return None  # unlike the specification, Avro's libraries accept a reader with a higher precision
    message = (
        f"The reader's decimal has precision {read[0]} and scale {read[1]}, the writer's {written[0]} and {written[1]}"
    )
    return "decimal_mismatch", message


class UnionBranchIndex:
    """The branches of a reader's union, to be found by name: a union may have thousands."""

    def __init__(self, union: AvroUnion) -> None:
        self._indexes = {id(branch): index for index, branch in enumerate(union.branches)}
        self._unnamed = [branch for branch in union.branches if isinstance(branch, AvroPrimitive | AvroArrayOrMap)]
        self._named: dict[str, list[Type]] = {}
        for branch in union.branches:
            if isinstance(branch, AvroRecord | AvroEnum | AvroFixed):
                for name in {branch.name, branch.simple_name, *branch.aliases}:
                    self._named.setdefault(name, []).append(branch)

    def first_match(self, writer: Type) -> Type | None:
        """Return the first branch that matches; one of the same name or kind goes first, as in Avro's Java library."""
        matching = [branch for branch in self._candidates(writer) if mismatch(branch, writer) is None]
        if isinstance(writer, AvroRecord | AvroEnum | AvroFixed):
            same_named = (
                branch
                for branch in matching
                if isinstance(branch, AvroRecord | AvroEnum | AvroFixed) and branch.name == writer.name
            )
            if (found := next(same_named, None)) is not None:
                return found
        return min(matching, key=lambda branch: (branch.kind != writer.kind, self._indexes[id(branch)]), default=None)

    def _candidates(self, writer: Type) -> Iterator[Type]:
        if isinstance(writer, AvroRecord | AvroEnum | AvroFixed):
            yield from self._named.get(writer.name, ())
            yield from self._named.get(writer.simple_name, ())
        else:
            yield from self._unnamed


def shown(type_: Type) -> str:
    """Return a type's name for messages."""
    if isinstance(type_, AvroRecord | AvroEnum | AvroFixed):
        return f"{type_.kind} {type_.name}"
    if isinstance(type_, AvroUnion):
        names = [shown(branch) for branch in type_.branches[:5]]
        return f"union of {', '.join(names)}{' and others' if len(type_.branches) > 5 else ''}"
    return type_.kind


# ---- the comparison

MAX_PROBLEMS = 100
"""How many problems are reported. The first ones are enough to see what is wrong."""
MAX_STEPS = 300_000
"""The most fields and branches that a comparison visits. A schema of 1 MiB has some 30 000. Only recursive types whose
cycles differ in length need more."""


def compare(reader: Type, writer: Type) -> Sequence[CompatibilityProblem]:
    """Return why data of the writer's type cannot be read as the reader's."""
    return _AvroCompatibilityCheck().run(reader, writer)


class _AvroCompatibilityCheck:
    """One comparison of a reader's schema with a writer's, with its queue of pairs of types."""

    def __init__(self) -> None:
        self._queue: deque[tuple[str, Type, Type]] = deque()
        self._seen: set[tuple[int, int]] = set()
        self._branches: dict[int, UnionBranchIndex] = {}
        self._problems: list[CompatibilityProblem] = []
        self._steps = 0

    def run(self, reader: Type, writer: Type) -> Sequence[CompatibilityProblem]:
        self._later("", reader, writer)
        while self._queue and len(self._problems) < MAX_PROBLEMS:
            if self._steps > MAX_STEPS:
                self._add("", "too_complex", "The schemas are too complex to be compared")
                break
            self._resolve(*self._queue.popleft())
        return self._problems[:MAX_PROBLEMS]

    def _later(self, path: str, reader: Type, writer: Type) -> None:
        pair = (id(reader), id(writer))
        if pair not in self._seen:
            self._seen.add(pair)
            self._queue.append((path, reader, writer))

    def _add(self, path: str, rule: str, message: str) -> None:
        self._problems.append(CompatibilityProblem(path, rule, message))

    def _resolve(self, path: str, reader: Type, writer: Type) -> None:
        self._steps += 1
        if isinstance(writer, AvroUnion):
            for branch in writer.branches:
                self._resolve_branch(path, reader, branch)
        elif isinstance(reader, AvroUnion):
            self._resolve_branch(path, reader, writer)
        elif (why := mismatch(reader, writer)) is not None:
            self._add(path, *why)
        elif (read := logical_type_of(reader)) != (written := logical_type_of(writer)):
            message = f"The writer's {written or shown(writer)} cannot be read as {read or shown(reader)}"
            self._add(path, "logical_type_mismatch", message)
        elif isinstance(reader, AvroArrayOrMap) and isinstance(writer, AvroArrayOrMap):
            self._later(path + ("[]" if reader.kind == "array" else "{}"), reader.items, writer.items)
        elif isinstance(reader, AvroEnum) and isinstance(writer, AvroEnum):
            self._resolve_enum(path, reader, writer)
        elif isinstance(reader, AvroRecord) and isinstance(writer, AvroRecord):
            self._resolve_record(path, reader, writer)

    def _resolve_branch(self, path: str, reader: Type, written: Type) -> None:
        """Resolve one type that is not a union, where the reader's or the writer's type is one."""
        self._steps += 1
        if isinstance(reader, AvroUnion):
            if id(reader) not in self._branches:
                self._branches[id(reader)] = UnionBranchIndex(reader)
            reader_branch = self._branches[id(reader)].first_match(written)
        else:
            reader_branch = reader if mismatch(reader, written) is None else None
        if reader_branch is None:
            self._add(
                path,
                "missing_union_branch",
                f"The writer may write {shown(written)}, which the reader's {shown(reader)} does not have",
            )
        else:
            self._later(path, reader_branch, written)

    def _resolve_enum(self, path: str, reader: AvroEnum, writer: AvroEnum) -> None:
        self._steps += len(reader.symbols) + len(writer.symbols)
        missing = sorted(set(writer.symbols) - set(reader.symbols))
        if missing and reader.default is None:
            symbols = ", ".join(missing[:5]) + (" and others" if len(missing) > 5 else "")
            message = f"The reader's {shown(reader)} has no default, and not the writer's symbols {symbols}"
            self._add(path, "missing_enum_symbol", message)

    def _resolve_record(self, path: str, reader: AvroRecord, writer: AvroRecord) -> None:
        self._steps += len(reader.fields) + len(writer.fields)
        writer_fields = {field.name: field for field in writer.fields}
        reader_names = {field.name for field in reader.fields}
        for field in reader.fields:
            field_path = f"{path}.{field.name}" if path else field.name
            names = [name for name in dict.fromkeys((field.name, *field.aliases)) if name in writer_fields]
            # Ambiguous: several writer's fields match, or an alias matches one that another reader's field has by name.
            if len(names) > 1 or (names and names[0] != field.name and names[0] in reader_names):
                self._add(field_path, "ambiguous_alias", _ambiguous(field, names))
            elif names:
                self._later(field_path, field.type, writer_fields[names[0]].type)
            elif field.default is NO_DEFAULT:
                message = "The writer's schema lacks the field, and the reader's has no default for it"
                self._add(field_path, "field_without_default", message)


def _ambiguous(field: AvroField, names: Sequence[str]) -> str:
    if len(names) > 1:
        return f"The writer's fields {' and '.join(names)} are both {field.name} for the reader, by its aliases"
    return (
        f"The writer's field {names[0]} is {field.name} for the reader, by an alias, but the reader has {names[0]}, too"
    )
