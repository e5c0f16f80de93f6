"""`penstock certificates`: creates and shows TLS certificates, for a cluster that has no CA of its own."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated, Any

import typer

from penstock.cli.common.output import EXIT_OK, EXIT_UNHEALTHY, OutputTable, show
from penstock.cli.settings import Settings, command
from penstock.client.certificates.errors import check_installed
from penstock.client.certificates.names import (
    NodeHostnames,
    exports,
    node_files,
    node_settings,
    parse_node,
    user_environment,
)
lazy from penstock.client.certificates.folder import CertificateFolder, CertificateLifetimes
lazy from penstock.client.certificates.pem import CertificateDescription, describe

DAYS = 365
AUTHORITY_DAYS = 3650
MAX_DAYS = 36_500

app = typer.Typer(
    help="Certificates for TLS, for clusters that have none.", no_args_is_help=True, rich_markup_mode=None
)


@command(app, "create")
def create(
    settings: Settings,
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="Where the files are.", show_default=False)],
    node: Annotated[
        list[str] | None,
        typer.Option(metavar="ID=HOST,...", help="A node, and the names and addresses that reach it. Repeatable."),
    ] = None,
    user: Annotated[list[str] | None, typer.Option(metavar="NAME", help="A user or program. Repeatable.")] = None,
    days: Annotated[int, typer.Option(min=1, max=MAX_DAYS, help="How long the certificates are valid.")] = DAYS,
    ca_days: Annotated[int, typer.Option(min=1, max=MAX_DAYS, help="How long new CAs are valid.")] = AUTHORITY_DAYS,
) -> int:
    """Make certificates for nodes and users, and the CAs that sign them. Then show how to use them.

    Called again, it adds those that are new and renews the others, with the same CAs and keys. Without --node
    and --user it renews all.

    \b
    Example: penstock certificates create tls --node 1=broker-1.example,10.0.0.1 --user alice
    """
    check_installed()
    folder, now = folder.absolute(), datetime.now(UTC).replace(microsecond=0)
    lifetimes = CertificateLifetimes(timedelta(days=days), timedelta(days=ca_days))
    nodes, users = [parse_node(text) for text in node or ()], user or []
    certificate_folder = CertificateFolder(folder, now, lifetimes)
    written = describe(certificate_folder.add(nodes, users), now)
    renewed = [Path(one.file) in certificate_folder.renewed for one in written]
    document = {
        "folder": str(folder),
        "certificates": [
            one | {"renewed": is_renewed} for one, is_renewed in zip(_documents(written), renewed, strict=True)
        ],
        "nodes": {str(one.node_id): node_settings(folder, one.node_id) for one in nodes},
        "users": {name: user_environment(folder, name) for name in users},
    }
    table = _table(written)
    rows = [(*row, "renewed" if is_renewed else "created") for row, is_renewed in zip(table.rows, renewed, strict=True)]
    show(
        settings, document, _summary(renewed), OutputTable((*table.columns, "state"), rows), *_use(folder, nodes, users)
    )
    return EXIT_OK


def _summary(renewed: Sequence[bool]) -> str:
    """Say how many certificates are new, and how many were renewed."""
    counts = [(count, verb) for count, verb in ((renewed.count(False), "created"), (sum(renewed), "renewed")) if count]
    (count, verb), *more = counts or [(0, "created")]
    return f"{count} certificate{'s' * (count != 1)} {verb}" + "".join(f", {count} {verb}" for count, verb in more)


def _use(folder: Path, nodes: Sequence[NodeHostnames], users: Sequence[str]) -> list[str]:
    """Say what to write into the nodes' configuration, and how users connect."""
    lines = []
    for one in nodes:
        lines += [
            f"\nNode {one.node_id} needs {', '.join(node_files(one.node_id))}. Add this to its configuration file:\n",
            node_settings(folder, one.node_id).rstrip(),
        ]
    for name in users:
        lines += [f"\n{name} connects in this environment:\n", *exports(user_environment(folder, name))]
    return lines


@command(app, "show")
def show_(
    settings: Settings,
    files: Annotated[list[Path], typer.Argument(metavar="FILE...", help="Certificates in PEM.", show_default=False)],
) -> int:
    """Show who certificates are for, who signed them, and how long they are valid. Exit code 10 if one has expired.

    \b
    Example: penstock certificates show tls/node-1.pem
    """
    check_installed()
    certificates = describe(files, datetime.now(UTC))
    show(settings, {"certificates": _documents(certificates)}, _table(certificates))
    return EXIT_UNHEALTHY if any(one.days_left < 0 for one in certificates) else EXIT_OK


def _documents(certificates: Sequence[CertificateDescription]) -> list[dict[str, Any]]:
    return [one._asdict() | {"names": list(one.names), "expires": one.expires.isoformat()} for one in certificates]


def _table(certificates: Sequence[CertificateDescription]) -> OutputTable:
    rows = [
        (one.file, one.subject, ",".join(one.names) or None, one.issuer, f"{one.expires:%Y-%m-%d}", one.days_left)
        for one in certificates
    ]
    return OutputTable(("file", "subject", "names", "issuer", "expires", "days_left"), rows)
