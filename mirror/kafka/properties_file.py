"""Reads the properties file with a mirror's settings for Kafka, the file that Kafka's tools take with --command-config.

It is read only once, because it may be a pipe.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from penstock.mirror.errors import MirrorError
from penstock.mirror.kafka.properties import parse_properties
from penstock.protocol.text_files import EncodingError, FileError, read_text

MAX_PROPERTIES_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class PropertiesFile:
    """The path and the parsed contents of a properties file."""

    path: Path
    values: Mapping[str, str] = field(repr=False)

    @classmethod
    def read(cls, path: Path) -> Self:
        """Read the file. Raises MirrorError."""
        try:
            return cls(path, parse_properties(read_text(path, MAX_PROPERTIES_BYTES)))
        except EncodingError:  # its message may show a byte of a password
            raise MirrorError(f"{path} is not UTF-8, as if it were Latin-1: save it as UTF-8") from None
        except FileError as error:
            raise MirrorError(str(error)) from error
        except ValueError as error:
            raise MirrorError(f"{path}: {error}") from None
