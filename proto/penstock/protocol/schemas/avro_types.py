"""The types of an Avro schema, with every name resolved. Pure.

Types are compared by identity: a recursive type contains itself. Nobody changes them after parsing.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

PRIMITIVES = frozenset(("null", "boolean", "int", "long", "float", "double", "bytes", "string"))

type Attributes = Mapping[str, object]
"""What the specification does not define for a type, such as `logicalType` and what applications add."""


@dataclass(eq=False, slots=True)
class AvroPrimitive:
    """A primitive type: one of PRIMITIVES."""

    kind: str
    attributes: Attributes = field(default_factory=dict)


@dataclass(eq=False, slots=True)
class AvroArrayOrMap:
    """An array, or a map, whose keys are strings."""

    kind: str
    """`array` or `map`."""
    items: Type
    attributes: Attributes


@dataclass(eq=False, slots=True)
class AvroUnion:
    """One of several types. None of them is a union."""

    branches: Sequence[Type]
    kind: str = "union"


@dataclass(eq=False, slots=True)
class AvroNamedType:
    """What records, enums and fixed types have in common."""

    kind: str
    """`record`, `enum` or `fixed`."""
    name: str
    """The full name, such as `com.example.Order`."""
    aliases: Sequence[str]
    """The aliases, as full names."""
    doc: str | None
    attributes: Attributes

    @property
    def simple_name(self) -> str:
        """The name without its namespace."""
        return self.name.rpartition(".")[2]


@dataclass(eq=False, slots=True)
class AvroField:
    """A field of a record."""

    name: str
    type: Type
    default: object
    """NO_DEFAULT if it has none."""
    aliases: Sequence[str]
    doc: str | None
    order: str
    attributes: Attributes


@dataclass(eq=False, slots=True)
class AvroRecord(AvroNamedType):
    """A record. An `error` of a protocol is one, too."""

    fields: Sequence[AvroField] = ()
    is_error: bool = False


@dataclass(eq=False, slots=True)
class AvroEnum(AvroNamedType):
    """A type whose values are symbols."""

    symbols: Sequence[str] = ()
    default: str | None = None


@dataclass(eq=False, slots=True)
class AvroFixed(AvroNamedType):
    """A type whose values have a fixed number of bytes."""

    size: int = 0


type Type = AvroPrimitive | AvroArrayOrMap | AvroUnion | AvroRecord | AvroEnum | AvroFixed

NO_DEFAULT = sentinel("NO_DEFAULT")


def decimal_of(type_: Type) -> tuple[int, int] | None:
    """Return precision and scale of a decimal, or None otherwise. An invalid decimal counts as its plain type."""
    if not isinstance(type_, AvroPrimitive | AvroFixed) or type_.attributes.get("logicalType") != "decimal":
        return None
    if type_.kind not in ("bytes", "fixed"):
        return None
    precision, scale = type_.attributes.get("precision"), type_.attributes.get("scale", 0)
    if type(precision) is not int or type(scale) is not int or not 0 <= scale <= precision or precision == 0:
        return None
    if isinstance(type_, AvroFixed) and precision > _digits(type_.size):
        return None
    return precision, scale


_LOGICAL_KINDS = {
    **dict.fromkeys(("date", "time-millis"), ("int",)),
    **{f"{zone}timestamp-{unit}": ("long",) for zone in ("", "local-") for unit in ("millis", "micros", "nanos")},
    "time-micros": ("long",),
    "uuid": ("string", "fixed"),
    "duration": ("fixed",),
    "big-decimal": ("bytes",),
}
"""The logical types of the Avro specification 1.12 other than `decimal`, and the types that each can annotate."""


def logical_type_of(type_: Type) -> str | None:
    """Return the name of a type's logical type. An unknown or invalid one counts as none, as in the specification."""
    if decimal_of(type_) is not None:
        return "decimal"
    name = type_.attributes.get("logicalType") if isinstance(type_, AvroPrimitive | AvroFixed) else None
    return name if isinstance(name, str) and type_.kind in _LOGICAL_KINDS.get(name, ()) else None


def _digits(size: int) -> int:
    """Return how many decimal digits fit into a signed number of that many bytes."""
    return int((8 * size - 1) * 0.30102999566398120)
