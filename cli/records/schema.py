"""`penstock schema`: list, show, register, check and delete schemas, and set compatibility levels."""

import json
import sys
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, cast

import typer

from penstock.cli.common.arguments import confirm
from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, OutputTable, ask, say, show
from penstock.cli.settings import Format, Settings, command
from penstock.client import Admin, InvalidSchemaError, SchemaCheck, SchemaReference, SchemaVersion, SubjectList
from penstock.client.schemas.codec import Format as SchemaFormat
from penstock.client.schemas.schema import ENDINGS, format_of, read_text
from penstock.protocol.schemas.json_drafts import dialect_note

app = typer.Typer(help="Register schemas, and check what they may change.", no_args_is_help=True, rich_markup_mode=None)
COLUMNS = ("subject", "versions", "latest", "id", "type", "compatibility")
PROBLEM_COLUMNS = ("version", "field", "rule", "why")


class SchemaFormatChoice(StrEnum):
    """Formats of schemas."""

    AVRO = "avro"
    JSON = "json"
    PROTOBUF = "protobuf"


class CompatibilityChoice(StrEnum):
    """Compatibility levels: which changes a new version may make."""

    NONE = "none"
    BACKWARD = "backward"
    BACKWARD_TRANSITIVE = "backward_transitive"
    FORWARD = "forward"
    FORWARD_TRANSITIVE = "forward_transitive"
    FULL = "full"
    FULL_TRANSITIVE = "full_transitive"
    INHERIT = "inherit"
    """Use the cluster's level."""


File = Annotated[Path, typer.Argument(metavar="FILE", help="The schema: .avsc, .json or .proto.", show_default=False)]
Subject = Annotated[str, typer.Option("--subject", "-s", help="As in orders-value, for the values of topic orders.")]
TypeOption = Annotated[SchemaFormatChoice | None, typer.Option("--type", help="Default: as the file's ending says.")]
References = Annotated[
    list[str] | None,
    typer.Option("--reference", metavar="NAME=SUBJECT:VERSION", help="A schema that this one uses. Repeatable."),
]


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(
    settings: Settings,
    prefix: Annotated[str, typer.Argument(metavar="PREFIX", help="Only subjects that begin so.")] = "",
    deleted: Annotated[bool, typer.Option("--deleted", help="Include deleted versions.")] = False,
) -> int:
    """List the subjects with their versions.

    \b
    Example: penstock schema list orders
    """

    async def once(admin: Admin) -> int:
        subjects = await admin.list_subjects(prefix, include_deleted=deleted)
        show(settings, _list_document(subjects), _list_table(subjects))
        return EXIT_OK

    return ask(settings, once)


@command(app, "show", "bootstrap", "timeout")
def show_(
    settings: Settings,
    subject: Annotated[str | None, typer.Argument(metavar="SUBJECT", show_default=False)] = None,
    version: Annotated[int | None, typer.Option(min=1, help="Default: the latest.")] = None,
    schema_id: Annotated[int | None, typer.Option("--id", min=0, help="The id in records, instead of SUBJECT.")] = None,
) -> int:
    """Print a schema.

    \b
    Examples:
      penstock schema show orders-value > order.avsc
      penstock schema show --id 7
    """
    if (subject is None) == (schema_id is None) or (schema_id is not None and version is not None):
        raise typer.BadParameter("name a subject, as in `orders-value`, or give --id")
    subject_or_id = cast("str | int", subject if schema_id is None else schema_id)

    async def once(admin: Admin) -> int:
        schema = await admin.get_schema(
            subject_or_id, version, include_deleted=schema_id is not None or version is not None
        )
        if settings.format in {Format.JSON, Format.TSV}:
            show(settings, _document(schema))
        else:
            print(_readable(schema.text).rstrip("\n"))
        return EXIT_OK

    return ask(settings, once)


@command(app, "register", "bootstrap", "timeout", "dry_run")
def register(
    settings: Settings, file: File, subject: Subject, type_: TypeOption = None, reference: References = None
) -> int:
    """Add a version to a subject. A schema that the subject has already is not added again.

    \b
    Example: penstock schema register order.avsc --subject orders-value
    """
    text, kind, references = _read_schema(file, type_, reference)

    async def once(admin: Admin) -> int:
        if settings.dry_run:
            schema_check = await admin.check_schema(subject, text, format=kind, references=references)
            return _report(settings, file, subject, schema_check)
        registered = await admin.register_schema(subject, text, format=kind, references=references)
        show(
            settings,
            _document(registered),
            f"{file} is version {registered.version} of {subject}, with id {registered.id}",
        )
        return EXIT_OK

    return ask(settings, once)


@command(app, "check", "bootstrap", "timeout")
def check(
    settings: Settings,
    file: File,
    subject: Subject,
    type_: TypeOption = None,
    reference: References = None,
    version: Annotated[int | None, typer.Option(min=1, help="Compare with this version alone.")] = None,
) -> int:
    """Check whether a schema can be registered. Exit code 1 and a report if not: for continuous integration.

    \b
    Example: penstock schema check order.avsc --subject orders-value
    """
    text, kind, references = _read_schema(file, type_, reference)

    async def once(admin: Admin) -> int:
        schema_check = await admin.check_schema(subject, text, version=version, format=kind, references=references)
        is_new = schema_check.is_compatible and not await _has_versions(admin, subject)
        return _report(settings, file, subject, schema_check, is_new=is_new)

    return ask(settings, once)


@command(app, "set-compatibility", "bootstrap", "timeout", changes=True)
def set_compatibility(
    settings: Settings,
    level: Annotated[CompatibilityChoice, typer.Argument(show_default=False, case_sensitive=False)],
    subject: Annotated[str | None, typer.Option("--subject", "-s", help="The subject.")] = None,
    default: Annotated[
        bool, typer.Option("--default", help="For all subjects that have no level of their own.")
    ] = False,
) -> int:
    """Set which changes a new version of a subject may make.

    \b
    Examples:
      penstock schema set-compatibility full --subject orders-value
      penstock schema set-compatibility inherit --subject orders-value
      penstock schema set-compatibility backward_transitive --default
    """
    if (subject is None) != default:
        raise typer.BadParameter("give --subject, or --default for all subjects that have no level of their own")
    if default and level is CompatibilityChoice.INHERIT:
        raise typer.BadParameter("only a subject can inherit the level")

    async def once(admin: Admin) -> int:
        await admin.set_compatibility(subject, None if level is CompatibilityChoice.INHERIT else cast(Any, level.value))
        where = subject or "subjects without a level of their own"
        show(settings, {"subject": subject, "compatibility": level.value}, f"{where}: {level.value}")
        return EXIT_OK

    return ask(settings, once)


@command(app, "delete", "bootstrap", "timeout", "yes")
def delete(
    settings: Settings,
    subject: Annotated[str, typer.Argument(metavar="SUBJECT", show_default=False)],
    version: Annotated[int | None, typer.Option(min=1, help="Only this version. Default: all.")] = None,
    permanent: Annotated[
        bool,
        typer.Option("--permanent", help="Delete for good what is deleted already. Its records become unreadable."),
    ] = False,
) -> int:
    """Delete a subject, or one version. Records that were written with it can still be read.

    \b
    Example: penstock schema delete orders-value --version 3 --yes
    """
    what = subject if version is None else f"version {version} of {subject}"
    confirm(settings, f"Delete {what}{' for good' if permanent else ''}?")

    async def once(admin: Admin) -> int:
        deleted = await admin.delete_schemas(subject, version, permanent=permanent)
        message = f"{subject}: deleted {'for good ' if permanent else ''}{_versions(deleted)}"
        show(settings, {"subject": subject, "deleted": deleted, "permanent": permanent}, message)
        return EXIT_OK

    return ask(settings, once)


# -- inside


def _read_schema(
    file: Path, type_: SchemaFormatChoice | None, references: list[str] | None
) -> tuple[str, SchemaFormat, list[SchemaReference]]:
    """Return the text, format and references of the schema in `file`. A bad file is a usage error."""
    kind: SchemaFormat | None = type_.value if type_ else format_of(file)
    if kind is None:
        text = f"{file} does not end in {', '.join(ENDINGS)}: name its type, as in --type avro"
        raise typer.BadParameter(text, param_hint="FILE")
    try:
        text = read_text(file)
    except OSError as error:
        raise typer.BadParameter(f"{file}: {error.strerror}", param_hint="FILE") from error
    except InvalidSchemaError as error:
        raise typer.BadParameter(error.message, param_hint="FILE") from error
    with suppress(ValueError, RecursionError):  # the registry says what is wrong with the schema
        if kind == "json" and (note := dialect_note(json.loads(text))):
            say(f"penstock: {note}")
    return text, kind, [_reference(one) for one in references or ()]


def _reference(text: str) -> SchemaReference:
    name, _, target = text.partition("=")
    subject, _, version = target.rpartition(":")
    if not name or not subject or not version.isdecimal():
        raise typer.BadParameter(f"{text!r} is not NAME=SUBJECT:VERSION", param_hint="--reference")
    return SchemaReference(name, subject, int(version))


async def _has_versions(admin: Admin, subject: str) -> bool:
    return any(one.subject == subject for one in (await admin.list_subjects(subject)).subjects)


def _report(settings: Settings, file: Path, subject: str, schema_check: SchemaCheck, *, is_new: bool = False) -> int:
    document = {
        "subject": subject,
        "compatible": schema_check.is_compatible,
        "compatibility": schema_check.compatibility,
        "problems": [
            {name: getattr(one, name) for name in type(one).__dataclass_fields__} for one in schema_check.problems
        ],
    }
    level = schema_check.compatibility.upper()
    if schema_check.is_compatible:
        why = "which has no versions yet, so any schema does" if is_new else level
        show(settings, document, f"{file} fits {subject} ({why})")
        return EXIT_OK
    rows = [(one.version, one.path or None, one.rule, one.message) for one in schema_check.problems]
    show(settings, document, f"{file} does not fit {subject} ({level}):", OutputTable(PROBLEM_COLUMNS, rows))
    return EXIT_FAILED


def _document(schema: SchemaVersion) -> dict[str, Any]:
    return {
        "subject": schema.subject,
        "version": schema.version,
        "id": schema.id,
        "type": schema.format,
        "schema": schema.text,
        "references": [{"name": r.name, "subject": r.subject, "version": r.version} for r in schema.references],
        "deleted": schema.deleted,
    }


def _list_document(listing: SubjectList) -> dict[str, Any]:
    subjects = [
        {
            "subject": one.subject,
            "compatibility": one.compatibility,
            "own_compatibility": one.own_compatibility,
            "versions": [
                {"version": each.version, "id": each.id, "type": each.format, "deleted": each.deleted}
                for each in one.versions
            ],
        }
        for one in listing.subjects
    ]
    return {"compatibility": listing.compatibility, "subjects": subjects}


def _list_table(listing: SubjectList) -> OutputTable:
    rows = []
    for one in listing.subjects:
        last = one.versions[-1]
        level = one.compatibility if one.own_compatibility else f"{one.compatibility} (default)"
        rows.append((one.subject, len(one.versions), last.version, last.id, last.format, level))
    return OutputTable(COLUMNS, rows)


def _versions(numbers: list[int]) -> str:
    return f"version{'s' if len(numbers) != 1 else ''} {', '.join(map(str, numbers))}"


def _readable(text: str) -> str:
    """Indent JSON on a terminal. Files and pipes get the schema exactly as it was registered."""
    if not sys.stdout.isatty() or "\n" in text:
        return text
    try:
        return json.dumps(json.loads(text), indent=2, ensure_ascii=False)
    except ValueError:
        return text
