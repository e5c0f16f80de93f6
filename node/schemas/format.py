"""The interface that the registry needs from a schema format. Pure.

Each format (Avro, JSON Schema, Protobuf) is a package beside this module that offers a `SchemaFormat`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from penstock.protocol.schemas import SchemaParseError as SchemaParseError


@dataclass(frozen=True, slots=True)
class ReferencedSchema:
    """Another schema that a schema uses, by the name that it has there."""

    name: str
    text: str


@dataclass(frozen=True, slots=True)
class CompatibilityProblem:
    """Why a reader's schema cannot read what was written with a writer's schema."""

    path: str
    """The field, as `order.customer.id`. Empty: the schema as a whole."""
    rule: str
    """A short name for the rule that is broken, as `field_without_default`."""
    message: str


@dataclass(frozen=True, slots=True)
class ParsedSchema:
    """A valid schema."""

    text: str
    """The text that the registry stores and returns."""
    normalized: str
    """The canonical text, which is the same for all equivalent schemas."""
    content: object
    """The parsed form, which the format compares."""
    flaw: str = ""
    """Why it may not be registered as a new schema, though it can be read and compared. Empty: it may.

    Registries have old schemas that were not checked as new ones are, and records that were written with them."""
    former: "ParsedSchema | None" = None
    """What versions before 0.15 made of the same text, if that differs. A subject that has it keeps its id."""


class SchemaFormat(Protocol):
    """A schema format."""

    def parse(self, text: str, references: Sequence[ReferencedSchema]) -> ParsedSchema:
        """Parse a schema. Raises SchemaParseError if it cannot be read.

        `references` has what the schema uses, directly or not: what another one uses stands before it.
        """

    def problems(self, reader: ParsedSchema, writer: ParsedSchema) -> Sequence[CompatibilityProblem]:
        """Return why data of the writer's schema cannot be read with the reader's. Empty: it can."""
