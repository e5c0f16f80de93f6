"""`penstock acl`: list, add, remove and check the rules that say who may do what."""

import inspect
from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import Annotated, Any, cast

import typer

from penstock.client import Acl, AclFilter, Admin
from penstock.client.admin.access_descriptions import Operation
from penstock.client.cli.acl_options import parameters, selection
from penstock.client.cli.acl_text import Resource, acl_text, grant_command, principal_of, resource_of, resource_text
from penstock.client.cli.output import EXIT_FAILED, EXIT_OK, Table, ask, say, show
from penstock.client.cli.settings import Settings, command
from penstock.client.cli.topic import confirm

COLUMNS = ("principal", "rule", "operation", "resource", "host")

app = typer.Typer(help="Say who may do what.", no_args_is_help=True, rich_markup_mode=None)

Principals = Annotated[
    list[str] | None,
    typer.Argument(metavar="WHO...", help="alice, Role:writers, or '*' for everybody.", show_default=False),
]
Resources = Annotated[
    list[str] | None, typer.Option(metavar="RESOURCE", help="Only what concerns it, as topic:orders. Repeatable.")
]


class Use(StrEnum):
    """Operations, as they are typed."""

    ALL = "all"
    READ = "read"
    WRITE = "write"
    CREATE = "create"
    DELETE = "delete"
    ALTER = "alter"
    DESCRIBE = "describe"
    ALTER_CONFIGS = "alter-configs"
    DESCRIBE_CONFIGS = "describe-configs"
    IDEMPOTENT_WRITE = "idempotent-write"


def _takes_rules(function: Callable[..., int]) -> Callable[..., int]:
    """Let typer see the options of acl_options in place of `given`."""
    own = [one for one in inspect.signature(function).parameters.values() if one.name != "given"]
    function.__signature__ = inspect.Signature([*own, *parameters()])  # type: ignore[attr-defined]  # typer reads it
    return function


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(settings: Settings, principals: Principals = None, resource: Resources = None) -> int:
    """List the ACLs, or those of some principals or resources.

    \b
    Examples:
      penstock acl list alice
      penstock acl list --resource topic:orders
    """
    whose: list[str | None] = [principal_of(one) for one in principals or ()]
    named: list[Resource | None] = [resource_of(text) for text in resource or ()]
    filters = [
        AclFilter(
            principal=who,
            resource_type=one and one.type,
            resource_name=one and one.name,
            affecting=one is not None and not one.prefixed,
        )
        for who in whose or [None]
        for one in named or [None]
    ]

    async def once(admin: Admin) -> int:
        found = list(dict.fromkeys([acl for asked in filters for acl in await admin.list_acls(asked)]))
        show(settings, {"acls": [_document(acl) for acl in found]}, _table(found))
        return EXIT_OK

    return ask(settings, once)


@command(app, "add", "bootstrap", "timeout", changes=True)
@_takes_rules
def add(settings: Settings, principals: Principals = None, **given: Any) -> int:
    """Allow something, or deny it. What no ACL allows is denied, and one that denies wins.

    RESOURCE is topic:NAME, group:NAME, transactional-id:NAME, subject:NAME or cluster. A * behind the name stands for
    all names that begin so. To read, write, delete or alter includes to describe.

    \b
    Examples:
      penstock acl add alice --read topic:orders --read group:billing
      penstock acl add Role:writers --write topic:orders- --prefixed
      penstock acl add --allow-principal User:alice --consumer --topic orders --group billing
    """
    acls = selection(principals or (), given).acls()

    async def once(admin: Admin) -> int:
        await admin.add_acls(acls)
        show(settings, {"acls": [_document(acl) for acl in acls]}, _table(acls))
        return EXIT_OK

    return ask(settings, once)


@command(app, "remove", "bootstrap", "timeout", "dry_run", "yes")
@_takes_rules
def remove(settings: Settings, principals: Principals = None, **given: Any) -> int:
    """Remove what `penstock acl add` has added with the same arguments. With fewer of them, remove all that fit.

    \b
    Examples:
      penstock acl remove alice --read topic:orders
      penstock acl remove alice --dry-run
    """
    filters = selection(principals or (), given).filters()

    async def once(admin: Admin) -> int:
        found = await admin.remove_acls(filters, validate_only=True)
        if found and not settings.dry_run:
            confirm(settings, f"Remove {_count(found)}?" if len(found) > 1 else f"Remove what {acl_text(found[0])}?")
            found = await admin.remove_acls(found)
        document = {"removed": [_document(acl) for acl in found], "dry_run": settings.dry_run}
        show(settings, document, _table(found))
        if not found:
            say("penstock: there is no such ACL")
        return EXIT_OK if found else EXIT_FAILED

    return ask(settings, once)


@command(app, "check", "bootstrap", "timeout")
def check(
    settings: Settings,
    user: Annotated[str, typer.Argument(metavar="USER", show_default=False)],
    operation: Annotated[Use, typer.Argument(metavar="OPERATION", case_sensitive=False, show_default=False)],
    resource: Annotated[str, typer.Argument(metavar="RESOURCE", help="As in topic:orders.", show_default=False)],
    host: Annotated[str | None, typer.Option(metavar="ADDRESS", help="The user's address.")] = None,
) -> int:
    """Say whether a user may do something, and which ACL decides that. Exit code 1 if it may not.

    \b
    Example: penstock acl check alice read topic:orders
    """
    name, asked = user.removeprefix("User:"), resource_of(resource)
    wanted = cast("Operation", operation.value.replace("-", "_"))

    async def once(admin: Admin) -> int:
        found = await admin.check_access(wanted, asked.type, asked.name, user=name, host=host)
        enforced = (await admin.identity()).access_control
        why = _why(found.decided_by, administrator=found.administrator)
        document = {
            "allowed": found.allowed,
            "administrator": found.administrator,
            "decided_by": found.decided_by and _document(found.decided_by),
            "access_control": enforced,
        }
        lines = [f"{name} {'may' if found.allowed else 'may not'} {operation.value} {resource}: {why}"]
        if found.decided_by is None and not found.allowed:
            lines.append(f"to allow it: {grant_command(name, wanted, resource)}")
        lines += [] if enforced else ["access control is off: everybody may do everything"]
        show(settings, document, *lines)
        return EXIT_OK if found.allowed else EXIT_FAILED

    return ask(settings, once)


# -- inside


def _why(acl: Acl | None, *, administrator: bool) -> str:
    if administrator:
        return "an administrator may do everything"
    return "no ACL allows it" if acl is None else f"an ACL {acl_text(acl)}"


def _count(acls: Sequence[Acl]) -> str:
    return f"{len(acls)} ACLs of {', '.join(dict.fromkeys(acl.principal for acl in acls))}"


def _document(acl: Acl) -> dict[str, Any]:
    return {
        "principal": acl.principal,
        "operation": acl.operation,
        "resource_type": acl.resource_type,
        "resource_name": acl.resource_name,
        "prefixed": acl.prefixed,
        "denies": acl.denies,
        "host": acl.host,
    }


def _table(acls: Sequence[Acl]) -> Table:
    rows = [
        (
            acl.principal,
            "deny" if acl.denies else "allow",
            acl.operation.replace("_", "-"),
            resource_text(acl),
            None if acl.host == "*" else acl.host,
        )
        for acl in acls
    ]
    return Table(COLUMNS, rows)
