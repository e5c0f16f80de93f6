"""`penstock quota`: lists, sets and removes the quotas of users, client ids, IP addresses and prefixes of names."""

import math
from collections.abc import Sequence
from typing import Annotated, Any, NamedTuple

import typer

from penstock.cli.access import prefix_quota
from penstock.cli.common.arguments import UNITS
from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, OutputTable, ask, printable, say, show
from penstock.cli.settings import Settings, command
from penstock.client import AccessDeniedError, Admin

app = typer.Typer(help="Limit what users, clients and teams use.", no_args_is_help=True, rich_markup_mode=None)
COLUMNS = ("user", "client", "address", "limit", "value")
DEFAULT = "(default)"
"""The label of the default quotas, which apply to everybody without their own."""


class QuotaEntityOptions(NamedTuple):
    """The user, client id or address whose quotas are meant. An empty name selects the default quotas."""

    user: str | None
    client_id: str | None
    ip: str | None


User = Annotated[str | None, typer.Option("--user", metavar="NAME", help="A user.")]
Client = Annotated[str | None, typer.Option("--client-id", metavar="NAME", help="A client, by the name that it says.")]
Address = Annotated[str | None, typer.Option("--ip", metavar="ADDRESS", help="An address of clients.")]
EachUser = Annotated[bool, typer.Option("--user-defaults", help="Each user without limits of its own.")]
EachClient = Annotated[bool, typer.Option("--client-defaults", help="Each client without limits of its own.")]
EachAddress = Annotated[bool, typer.Option("--ip-defaults", help="Each address without limits of its own.")]
Prefix = Annotated[
    str | None, typer.Option("--prefix", metavar="PREFIX", help="All names that begin so, as those of a team.")
]


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(settings: Settings) -> int:
    """List all limits, and how much each prefix uses of its own. A team sees the prefixes of its topics.

    \b
    Example: penstock quota list
    """

    async def once(admin: Admin) -> int:
        usages = await prefix_quota.visible_usages(admin)
        try:
            found = await admin.list_quotas()
        except AccessDeniedError:
            if not usages:
                raise
            found = []
            say("penstock: the limits of users, clients and addresses are left out: you may not see them")
        quotas = [(QuotaEntityOptions(quota.user, quota.client_id, quota.ip), quota.limits) for quota in found]
        rows = [
            (*("" if name is None else name or DEFAULT for name in entity), limit, _number(value))
            for entity, limits in quotas
            for limit, value in limits.items()
        ]
        document = {"quotas": [{**_document(entity), "limits": dict(limits)} for entity, limits in quotas]}
        rates = OutputTable(COLUMNS, rows)
        if usages:
            document["prefixes"] = prefix_quota.usage_document(usages)
        show(settings, document, *(prefix_quota.with_usages(settings, rates, usages) if usages else [rates]))
        return EXIT_OK

    return ask(settings, once)


@command(app, "set", "bootstrap", "timeout", "dry_run")
def set_(  # noqa: PLR0913  the options of the command
    settings: Settings,
    limits: Annotated[list[str], typer.Argument(metavar="LIMIT=VALUE...", show_default=False)],
    *,
    user: User = None,
    client_id: Client = None,
    ip: Address = None,
    user_defaults: EachUser = False,
    client_defaults: EachClient = False,
    ip_defaults: EachAddress = False,
    prefix: Prefix = None,
) -> int:
    """Set limits. Each node throttles clients that exceed a rate. A prefix at its limit cannot grow.

    \b
    Limits of users and clients:
      producer_byte_rate=10M        bytes per second that are written
      consumer_byte_rate=10M        bytes per second that are read
      request_percentage=50         share of a node's time
    Limits of addresses, at the ports for Kafka's clients and for schemas:
      connection_creation_rate=10   new connections per second
      connections=100               connections at the same time
    Limits of a prefix, in the whole cluster:
      stored_bytes=200G             bytes of all replicas on the nodes' disks
      partitions=1000               partitions of its topics
      groups=500                    groups
      queues=100                    queues
      open_jobs=1M                  the sum of its queues' --max-open
      schema_versions=1000          versions of its subjects
      transactional_ids=1000        transactional ids
    The units k, M and G are powers of 1000. Bytes also take T, Ki, Mi, Gi and Ti.

    \b
    Examples:
      penstock quota set producer_byte_rate=1M --user alice
      penstock quota set consumer_byte_rate=5M --user-defaults
      penstock quota set stored_bytes=200G partitions=1000 groups=500 --prefix ads.
    """
    names, defaults = (user, client_id, ip), (user_defaults, client_defaults, ip_defaults)
    _check_prefix("set", limits, prefix, names_somebody=any(defaults) or names != (None, None, None))
    if prefix is not None:
        return prefix_quota.set_limits(settings, prefix, limits)
    entity = _entity_of(names, defaults)
    new_limits = dict(_limit(text) for text in limits)

    async def once(admin: Admin) -> int:
        await admin.set_quota(
            new_limits, user=entity.user, client_id=entity.client_id, ip=entity.ip, validate_only=settings.dry_run
        )
        limits_text = ", ".join(f"{name}={_number(value)}" for name, value in new_limits.items())
        verb = "could have" if settings.dry_run else "has"
        document = {**_document(entity), "limits": new_limits, "dry_run": settings.dry_run}
        show(settings, document, f"{_said(entity)} {verb} {limits_text}")
        return EXIT_OK

    return ask(settings, once)


@command(app, "remove", "bootstrap", "timeout", "dry_run")
def remove(  # noqa: PLR0913  the options of the command
    settings: Settings,
    limits: Annotated[
        list[str] | None, typer.Argument(metavar="[LIMIT...]", help="Default: all that there are.", show_default=False)
    ] = None,
    *,
    user: User = None,
    client_id: Client = None,
    ip: Address = None,
    user_defaults: EachUser = False,
    client_defaults: EachClient = False,
    ip_defaults: EachAddress = False,
    prefix: Prefix = None,
) -> int:
    """Remove limits. Exit code 1 if there were none.

    \b
    Examples:
      penstock quota remove producer_byte_rate --user alice
      penstock quota remove --prefix ads.
    """
    names, defaults = (user, client_id, ip), (user_defaults, client_defaults, ip_defaults)
    _check_prefix("remove", limits or (), prefix, names_somebody=any(defaults) or names != (None, None, None))
    if prefix is not None:
        return prefix_quota.remove_limits(settings, prefix, limits or ())
    entity = _entity_of(names, defaults)

    async def once(admin: Admin) -> int:
        removed = await admin.remove_quota(
            limits or None, user=entity.user, client_id=entity.client_id, ip=entity.ip, validate_only=settings.dry_run
        )
        verb = "would have" if settings.dry_run else "has"
        text = f"{_said(entity)} {verb} no {' and no '.join(removed)} any more" if removed else "there is no such limit"
        show(settings, {**_document(entity), "removed": removed, "dry_run": settings.dry_run}, text)
        return EXIT_OK if removed else EXIT_FAILED

    return ask(settings, once)


def _check_prefix(verb: str, limits: Sequence[str], prefix: str | None, *, names_somebody: bool) -> None:
    if prefix is None:
        prefix_quota.check_without_prefix(verb, limits, names_somebody=names_somebody)
    elif names_somebody:
        raise typer.BadParameter(
            "a prefix's limits count for all users and clients: give --prefix a command of its own, "
            f"as `penstock quota {verb} {'partitions=1000 ' if verb == 'set' else ''}--prefix ads.`"
        )
    elif not prefix:
        raise typer.BadParameter("a prefix must not be empty")


def _entity_of(names: Sequence[str | None], defaults: Sequence[bool]) -> QuotaEntityOptions:
    if any(name is not None and is_default for name, is_default in zip(names, defaults, strict=True)):
        raise typer.BadParameter("give a name or the defaults, not both")
    if any(name == "" for name in names):
        raise typer.BadParameter("a name must not be empty; for a default, use an option like --user-defaults")
    if not any(names) and not any(defaults):
        raise typer.BadParameter("say for whom: --user, --client-id or --ip, one of the defaults, or --prefix")
    return QuotaEntityOptions._make(
        "" if is_default else name for name, is_default in zip(names, defaults, strict=True)
    )


def _limit(text: str) -> tuple[str, float]:
    name, equals, value = text.partition("=")
    unit = next((unit for unit in sorted(UNITS, key=len, reverse=True) if value.endswith(unit)), "")
    try:
        number = float(value.removesuffix(unit)) * UNITS.get(unit, 1)
    except ValueError:
        number = math.nan
    if not (name and equals and 0 < number < math.inf):
        raise typer.BadParameter(f"{text!r} is not a limit, as producer_byte_rate=10M: a number above 0")
    return name, number


def _number(value: float) -> str:
    return f"{value:.0f}" if value == round(value) else str(value)


def _said(entity: QuotaEntityOptions) -> str:
    kinds = [(kind, name) for kind, name in zip(("user", "client", "address"), entity, strict=True) if name is not None]
    return ", ".join(f"{kind} {printable(name)}" if name else f"each other {kind}" for kind, name in kinds)


def _document(entity: QuotaEntityOptions) -> dict[str, Any]:
    return {kind: name for kind, name in entity._asdict().items() if name is not None}
