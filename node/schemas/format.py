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
    """Why the schema may not be registered as a new one, though it can be parsed and compared. Empty if it may.

    Such a schema may still be imported: other registries were less strict, and records were written with it."""
    former: ParsedSchema | None = None
    """How Penstock before 0.15 parsed this text, if differently. A subject that has that form keeps its id."""


class SchemaFormat(Protocol):
    """A schema format."""

    def parse(self, text: str, references: Sequence[ReferencedSchema]) -> ParsedSchema:
        """Parse a schema. Raises SchemaParseError if it cannot be read.

        `references` has the schemas that this one uses, directly or not, each after those that it uses itself.
        """

    def problems(self, reader: ParsedSchema, writer: ParsedSchema) -> Sequence[CompatibilityProblem]:
        """Return why data of the writer's schema cannot be read with the reader's. Empty: it can."""
