"""Reads and writes `layouts.txt`: the names, types, versions, defaults and tags of the fields of Kafka's messages.

A line without indentation begins a message, one with two spaces a struct, and one with four is a field, in the order
of the wire. A struct comes before those that contain it, so the last one is the message itself.

    ExampleRequest key=7 versions=0-3 flexible=2+
      ExampleRequest
        names []string versions=1+ nullable=2+ default=null
        hint int32 versions=3+ tagged=3+ tag=0

A field has the attributes in `_USUAL` unless it names others. Data inside of other messages has the key -1.
"""

import functools
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

FILE = Path(__file__).with_name("layouts.txt")
_USUAL = {"versions": "0+", "nullable": "none", "tagged": "none", "tag": "-1", "default": ""}
ENDLESS = 32_767


@dataclass(frozen=True)
class VersionRange:
    """A range of versions; empty if the last one is below the first."""

    first: int
    last: int

    def __contains__(self, version: int) -> bool:
        return self.first <= version <= self.last

    def __str__(self) -> str:
        if self.last < self.first:
            return "none"
        if self.last == ENDLESS:
            return f"{self.first}+"
        return str(self.first) if self.first == self.last else f"{self.first}-{self.last}"

    @classmethod
    def parse(cls, text: str | None) -> VersionRange:
        """Read "3+", "3-5", "3" or "none"."""
        if not text or text == "none":
            return cls(ENDLESS, -1)
        if text.endswith("+"):
            return cls(int(text[:-1]), ENDLESS)
        first, _, last = text.partition("-")
        return cls(int(first), int(last or first))


@dataclass(frozen=True)
class FieldSpec:
    """A field of a message. `item` is its type without the brackets of an array."""

    name: str
    item: str
    is_array: bool
    versions: VersionRange
    nullable: VersionRange
    tagged: VersionRange
    tag: int
    default: str

    def is_plain(self, version: int) -> bool:
        """Whether this version has the field as an untagged one."""
        return version in self.versions and version not in self.tagged

    def is_tagged(self, version: int) -> bool:
        """Whether this version has the field as a tagged one."""
        return version in self.versions and version in self.tagged


@dataclass(frozen=True)
class MessageSpec:
    """A request, a response or a piece of data. `structs` are by name, nested ones before those that have them."""

    name: str
    key: int
    versions: VersionRange
    flexible: VersionRange
    structs: dict[str, tuple[FieldSpec, ...]]


def snake(name: str) -> str:
    """Convert a Kafka name to snake case: ThrottleTimeMs becomes throttle_time_ms."""
    found = re.sub(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", "_", name).lower()
    return found + "_" if found in {"count", "index"} else found  # methods of tuples


@functools.cache
def committed() -> Mapping[str, MessageSpec]:
    """Return the messages of `layouts.txt` by name, such as "FetchRequest"."""
    return parse(FILE.read_text())


def parse(text: str) -> dict[str, MessageSpec]:
    """Read what `lines` gives. Empty lines and those that begin with # are ignored."""
    messages: dict[str, MessageSpec] = {}
    structs: dict[str, tuple[FieldSpec, ...]] = {}
    struct = ""
    for line in text.splitlines():
        if not line or line.startswith("#"):
            continue
        name, *words = line.split()
        if line.startswith("    "):
            structs[struct] += (_field(name, words[0], _USUAL | _attributes(words[1:])),)
        elif line.startswith("  "):
            struct, structs[name] = name, ()
        else:
            found, structs = _attributes(words), {}
            versions, flexible = VersionRange.parse(found["versions"]), VersionRange.parse(found["flexible"])
            messages[name] = MessageSpec(name, int(found["key"]), versions, flexible, structs)
    return messages


def lines(message: MessageSpec) -> Iterator[str]:
    """Give the lines of a message."""
    yield f"{message.name} key={message.key} versions={message.versions} flexible={message.flexible}"
    for struct, fields in message.structs.items():
        yield f"  {struct}"
        for field in fields:
            values = {name: str(getattr(field, name)) for name in _USUAL}
            unusual = "".join(f" {name}={value}" for name, value in values.items() if value != _USUAL[name])
            yield f"    {field.name} {'[]' if field.is_array else ''}{field.item}{unusual}"


def _attributes(words: Iterable[str]) -> dict[str, str]:
    return dict(word.split("=", 1) for word in words)


def _field(name: str, kind: str, attributes: Mapping[str, str]) -> FieldSpec:
    return FieldSpec(
        name=name,
        item=kind.removeprefix("[]"),
        is_array=kind.startswith("[]"),
        versions=VersionRange.parse(attributes["versions"]),
        nullable=VersionRange.parse(attributes["nullable"]),
        tagged=VersionRange.parse(attributes["tagged"]),
        tag=int(attributes["tag"]),
        default=attributes["default"],
    )
