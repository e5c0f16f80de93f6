"""Declares the global options of the command line. It imports no client, so `penstock --help` is quick."""

import inspect
from enum import StrEnum
from typing import Annotated, Any

import typer

from penstock.protocol.address import canonical, check_target
lazy from penstock import __version__
lazy from penstock._build import with_commit


class Format(StrEnum):
    """Output format of results and of records."""

    TABLE = "table"
    """For people."""
    JSON = "json"
    """One object for each command, errors included (`consume`: one for each record)."""
    TSV = "tsv"
    """Tab-separated with a header line; tab, newline and backslash are escaped."""
    JSONL = "jsonl"
    """Only for records: as JSON, but errors are for people, so a file holds nothing but records."""
    CSV = "csv"
    """Only for records: for spreadsheets and databases."""


class ResultFormat(StrEnum):
    """Output format of commands that do not print records."""

    TABLE = "table"
    JSON = "json"
    TSV = "tsv"


class SheetFormat(StrEnum):
    """Output format of commands whose table is also for spreadsheets."""

    TABLE = "table"
    JSON = "json"
    TSV = "tsv"
    CSV = "csv"


def _positive(value: float | None) -> float | None:
    if value is not None and value <= 0:
        raise typer.BadParameter("must be above 0")
    return value


def address_mapping(text: str | None) -> dict[str, str]:
    """Read "FROM=TO,...", where both are HOST:PORT. Raises ValueError."""
    pairs = [pair.strip().partition("=") for pair in (text or "").split(",") if pair.strip()]
    for advertised, equals, reachable in pairs:
        try:
            check_target(canonical(advertised.strip()))
            check_target(canonical(reachable.strip()))
        except ValueError:
            raise ValueError(f"{advertised}{equals}{reachable}") from None
    return {advertised.strip(): reachable.strip() for advertised, _, reachable in pairs}


def checked_mapping(value: str | None) -> str | None:
    """Return the value of an option with a map of addresses. Raises BadParameter."""
    try:
        address_mapping(value)
    except ValueError as error:
        raise typer.BadParameter(f"'{error}' is not HOST:PORT=HOST:PORT: advertised address, then yours") from None
    return value


_OPTIONS: dict[str, Any] = {
    "bootstrap": Annotated[
        str | None,
        typer.Option(
            "--bootstrap-server",
            "-b",
            metavar="HOST:PORT,...",
            help="Brokers to connect to. Default: $PENSTOCK_BOOTSTRAP, the running dev cluster, or 127.0.0.1:9092.",
        ),
    ],
    "address_map": Annotated[
        str | None,
        typer.Option(
            "--address-map",
            metavar="HOST:PORT=HOST:PORT,...",
            help="Connect to other addresses than the advertised ones, which are on the left.",
            callback=checked_mapping,
        ),
    ],
    "cluster_id": Annotated[
        str | None,
        typer.Option(
            "--cluster-id", metavar="ID", help="Do nothing if another cluster answers. Default: $PENSTOCK_CLUSTER_ID."
        ),
    ],
    "tls_ca": Annotated[
        str | None,
        typer.Option(
            "--tls-ca", metavar="FILE", help="Use TLS. Has the CAs of the brokers' certificates; or `system`."
        ),
    ],
    "tls_certificate": Annotated[
        str | None, typer.Option("--tls-certificate", metavar="FILE", help="Your certificate. It says who you are.")
    ],
    "tls_key": Annotated[
        str | None, typer.Option("--tls-key", metavar="FILE", help="Its key. Default: in the same file.")
    ],
    "token_file": Annotated[
        str | None, typer.Option("--token-file", metavar="FILE", help="Has your token. Default: $PENSTOCK_TOKEN.")
    ],
    "format": Annotated[ResultFormat | None, typer.Option("--format", help="Output format. Default: table.")],
    "timeout": Annotated[
        float | None,
        typer.Option("--timeout", metavar="SECONDS", help="Timeout of one call. Default: 30.", callback=_positive),
    ],
    "dry_run": Annotated[bool, typer.Option("--dry-run", help="Check whether it would succeed, and change nothing.")],
    "yes": Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")],
    "watch": Annotated[bool, typer.Option("--watch", help="Repeat every 2 seconds until stopped.")],
}
_FORMAT_OF_RECORDS = Annotated[Format | None, typer.Option("--format", help="Output format. Default: the values.")]
_FLAGS = {"dry_run": False, "yes": False, "watch": False}
_FORMAT_OF_SHEET = Annotated[SheetFormat | None, typer.Option("--format", help="Output format. Default: table.")]


def parameters_for(names: tuple[str, ...], *, records: bool = False, sheet: bool = False) -> list[inspect.Parameter]:
    """Return the parameters from which typer makes these options."""
    kind = inspect.Parameter.KEYWORD_ONLY
    formats = _FORMAT_OF_RECORDS if records else _FORMAT_OF_SHEET if sheet else _OPTIONS["format"]
    options = {**_OPTIONS, "format": formats}
    return [inspect.Parameter(name, kind, default=_FLAGS.get(name), annotation=options[name]) for name in names]


def root(app: typer.Typer) -> None:
    """Make `app` accept every global option before the noun."""

    def callback(*, context: typer.Context, **given: Any) -> None:
        given.pop("version")
        context.obj = given

    context = inspect.Parameter("context", inspect.Parameter.KEYWORD_ONLY, annotation=typer.Context)
    version = inspect.Parameter("version", inspect.Parameter.KEYWORD_ONLY, default=False, annotation=_VERSION)
    parameters = [context, *parameters_for(tuple(_OPTIONS), records=True), version]
    callback.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]  # typer reads it
    app.callback()(callback)


def _show_version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"penstock {with_commit(__version__)}")
        raise typer.Exit


_VERSION = Annotated[bool, typer.Option("--version", callback=_show_version, is_eager=True, help="Show the version.")]
