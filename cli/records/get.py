"""`penstock get`: prints the latest record of a key, or all its records, through the topic's index of keys."""

import base64
import os
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import partial
from typing import Annotated

import typer

from penstock.cli.common.output import EXIT_OK, ask, say
from penstock.cli.records.printing import (
    DecodeOption,
    DefaultsOption,
    OutputEncodingOption,
    PropertyOption,
    RecordPrinter,
    printer_of,
)
from penstock.cli.settings import Settings, command
from penstock.client import Admin, KeyInOtherPartitionError, Record
from penstock.client.checks import MAX_OFFSET
from penstock.client.keyed.calls import KeyCalls, KeyPlace
from penstock.client.keyed.key_schema import sole_schema_id
from penstock.client.schemas.registry import SchemaRegistryClient
from penstock.client.schemas.serdes import DeserializerSettings, RecordDeserializer
from penstock.client.text.encoding import encoder_of, why_not_encoded
from penstock.client.text.lines import BytesEncoding
from penstock.protocol.limits import MAX_PARTITIONS_PER_TOPIC

EXIT_ABSENT = 12


@dataclass(frozen=True, slots=True)
class GetJob:
    """The key to read, and which of its records."""

    topic: str
    place: KeyPlace
    encodes_key: bool
    """Whether the key is encoded with the topic's schema for keys, if there is one."""
    history_start: int | None
    """None for only the latest record."""


def register(app: typer.Typer) -> None:
    """Add the command."""
    command(app, "get", "bootstrap", "timeout", records=True)(get)


def get(  # noqa: PLR0913  the options of the command
    settings: Settings,
    *,
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="A topic with the setting key_index.")],
    key: Annotated[str, typer.Argument(metavar="KEY", help="Text, or JSON if the topic's keys have a schema.")],
    history: Annotated[bool, typer.Option("--history", help="All records of the key, the oldest first.")] = False,
    offset: Annotated[
        int | None, typer.Option(min=0, max=MAX_OFFSET, help="With --history: start at this offset.")
    ] = None,
    partition: Annotated[
        int | None,
        typer.Option(min=0, max=MAX_PARTITIONS_PER_TOPIC - 1, help="Look only in this partition. Default: in all."),
    ] = None,
    key_encoding: Annotated[
        BytesEncoding, typer.Option(help="How KEY is written. In base64 or hex, it has the bytes as they are stored.")
    ] = BytesEncoding.RAW,
    no_encode: Annotated[
        bool, typer.Option("--no-encode", help="Take KEY as plain text although the topic's keys have a schema.")
    ] = False,
    prop: PropertyOption = None,
    output_encoding: OutputEncodingOption = BytesEncoding.RAW,
    decode: DecodeOption = False,
    defaults: DefaultsOption = False,
) -> int:
    """Print the latest record of a key, or its history. Exits with 12 if there is none.

    \b
    Examples:
      penstock get addresses customer-17
      penstock get accounts account-7 --history --decode --format json
      penstock get accounts account-7 --history --offset 5000
    """
    if offset is not None and not history:
        raise typer.BadParameter("can be used with --history only", param_hint="--offset")
    output = printer_of(settings, prop, output_encoding, decode=decode, defaults=defaults)
    place = KeyPlace(_bytes_of(key, key_encoding), partition)
    job = GetJob(topic, place, key_encoding is BytesEncoding.RAW and not no_encode, (offset or 0) if history else None)
    try:
        return ask(settings, partial(_print, job, output))
    except KeyInOtherPartitionError as error:
        text = f"{error.message}; to read one of them, add --partition"
        raise KeyInOtherPartitionError(error.reason, text, error.metadata) from None


def _bytes_of(key: str, encoding: BytesEncoding) -> bytes:
    try:
        if encoding is BytesEncoding.RAW:
            return os.fsencode(key)
        return bytes.fromhex(key) if encoding is BytesEncoding.HEX else base64.b64decode(key, validate=True)
    except ValueError as error:
        raise typer.BadParameter(f"it is not {encoding}: {error}", param_hint="KEY") from error


async def _print(job: GetJob, output: RecordPrinter, admin: Admin) -> int:
    caller = admin._caller  # noqa: SLF001 - the connection that has checked the cluster's identity serves all calls
    session, timeout_ms = caller.open_session(), caller.timeout_ms
    session.metadata.operation = "READ"
    place = await _encoded(job, SchemaRegistryClient(session, timeout_ms)) if job.encodes_key else job.place
    reading = RecordDeserializer(DeserializerSettings(output.schema, output.schema, "error"), session, timeout_ms)
    is_absent = True
    async for records in _pages(KeyCalls(session, job.topic), place, job.history_start, timeout_ms):
        if is_absent:
            output.begin()
        is_absent = False
        output.records([await reading.decoded_within(record, timeout_ms) for record in records])
    if is_absent:
        say("penstock: the key is absent" if job.history_start is None else "penstock: the key has no such records")
    return EXIT_ABSENT if is_absent else EXIT_OK


async def _encoded(job: GetJob, registry: SchemaRegistryClient) -> KeyPlace:
    """Encode the key as `produce --encode` does, if the topic's keys have a schema."""
    schema_id = await sole_schema_id(registry, job.topic)
    if schema_id is None:
        return job.place
    encoder = await encoder_of(registry, schema_id)
    try:
        return job.place._replace(key=encoder.of_key(job.place.key))
    except ValueError as error:
        raise typer.BadParameter(f"it {why_not_encoded(error)}", param_hint="KEY") from error


async def _pages(calls: KeyCalls, place: KeyPlace, start: int | None, timeout_ms: int) -> AsyncIterator[list[Record]]:
    """Yield the latest record, or with `start` the history, in lists that are not empty."""
    if start is None:
        (latest,) = await calls.latest([place.key], place.partition, timeout_ms)
        if latest is not None:
            yield [latest]
    while start is not None:
        records, partition, start = await calls.history(place, start, timeout_ms)
        place = place._replace(partition=partition)
        if records:
            yield records
