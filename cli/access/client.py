"""`penstock client list`: shows the clients of the cluster, with their throughput and the quotas that throttle them."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated, Any

import typer

from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, Cell, OutputTable, ask, error_document, say, show
from penstock.cli.settings import Format, Settings, command
from penstock.client import Admin, BrokerClients, ClientUsage
from penstock.client.admin.clients import total_usage

app = typer.Typer(help="The programs that use the cluster.", no_args_is_help=True, rich_markup_mode=None)
COLUMNS = (
    "user",
    "client",
    "protocol",
    "addresses",
    "connections",
    "produced/s",
    "consumed/s",
    "requests/s",
    "busy%",
    "slowed_by",
)
OTHERS = "(others)"
"""The label for all clients that no node lists by name."""
SHOWN_ADDRESSES = 3
MAX_SECONDS = 60


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(
    settings: Settings,
    duration: Annotated[
        float,
        typer.Option(
            min=0.1,
            max=MAX_SECONDS,
            metavar="SECONDS",
            help="How long to measure. Default: 1.",
            show_default=False,
        ),
    ] = 1.0,
) -> int:
    """List the clients, the busiest first.

    Measures for a moment what they use. The busiest are those that write and read most bytes.

    \b
    produced/s, consumed/s   bytes per second that they write and read
    busy%                    share of a node's time, at the node where it is highest
    slowed_by                the limits that they are above; see `penstock quota list`

    \b
    Example: penstock client list --duration 10
    """

    async def once(admin: Admin) -> int:
        return show_clients(settings, await admin.list_clients(measure_ms=round(1000 * duration)))

    return ask(settings, once)


def show_clients(settings: Settings, found: Sequence[BrokerClients]) -> int:
    """Show the clients of all nodes together. Returns the exit code. Raises if all nodes failed for the same reason."""
    errors = {str(one.node_id): one.error for one in found if one.error is not None}
    if len(errors) == len(found) and len({error.reason for error in errors.values()}) == 1:
        raise next(iter(errors.values()))
    clients, others = total_usage(found)
    exact = settings.format is Format.TSV
    rows = [_row(one, (one.user, one.client_id or None), exact=exact) for one in clients]
    if others is not None:
        rows.append(_row(others, (OTHERS, None), exact=exact))
    document: dict[str, Any] = {
        "clients": [_document(one) for one in clients],
        "others": None if others is None else {name: _document(others)[name] for name in _STATS},
    }
    if errors:
        document["errors"] = {node: error_document(error) for node, error in errors.items()}
    show(settings, document, OutputTable(COLUMNS, rows))
    if not settings.is_json:
        for node, error in errors.items():
            say(f"penstock: node {node} does not answer, so the traffic of its clients is missing: {error}")
    return EXIT_FAILED if errors else EXIT_OK


_STATS = ("produced_bytes_per_s", "consumed_bytes_per_s", "requests_per_s", "busy_percent")


def _document(usage: ClientUsage) -> dict[str, Any]:
    return asdict(usage) | {name: round(getattr(usage, name), 1) for name in _STATS}


def _row(usage: ClientUsage, who: tuple[str, str | None], *, exact: bool) -> tuple[Cell, ...]:
    """Return a client's row. With `exact`, the row has all addresses, for programs to read."""
    addresses = usage.addresses if exact else usage.addresses[:SHOWN_ADDRESSES]
    more = ", ..." if len(addresses) < len(usage.addresses) else ""
    return (
        *who,
        usage.protocol or None,
        ", ".join(addresses) + more or None,
        usage.connections or None,
        *(round(getattr(usage, name)) for name in _STATS),
        ", ".join(usage.slowed_by) or None,
    )
