"""`penstock acl`: list, add, remove and check the rules that say who may do what."""

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Annotated, Any, cast

import typer

from penstock.cli.access.copies import copy_fields, sources_text, table_with_copies
from penstock.cli.common.acl_text import (
    AclResourcePattern,
    acl_text,
    grant_command,
    operation_of,
    principal_of,
    resource_of,
    resource_text,
    warning_of,
)
from penstock.cli.common.arguments import confirm
from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, OutputTable, ask, say, show
from penstock.cli.settings import Settings, command
from penstock.client import Acl, AclFilter, Admin
from penstock.client.admin.access import CLUSTER_NAME, Operation, ResourceType
from penstock.client.errors import AccessDeniedError
from penstock.protocol.versions import NodeVersion

# ---- The options that say what an ACL allows, in Penstock's spelling and in that of Kafka's tools. Pure.
#
#     alice --read topic:orders --write topic:totals
#     --allow-principal User:alice --operation Read --topic orders --group billing
#
# `acl add` turns these options into ACLs, and `acl remove` removes what the same options have added.

Texts = list[str] | None

OPERATIONS: Mapping[str, Operation] = {
    "read": "read",
    "write": "write",
    "create": "create",
    "delete": "delete",
    "alter": "alter",
    "describe": "describe",
    "alter_configs": "alter_configs",
    "describe_configs": "describe_configs",
    "idempotent_write": "idempotent_write",
    "everything": "all",
}
"""Options, and the operations that they stand for."""
_CLUSTER = AclResourcePattern("cluster", CLUSTER_NAME)
_EVERYBODY = ("User:*", "User:ANONYMOUS", "User:proxy")
_FLAGS = {"everything": "--all"}
_KAFKA_RESOURCES: Mapping[str, ResourceType] = {
    "topic": "topic",
    "group": "group",
    "transactional_id": "transactional_id",
}
# The operations that --producer and --consumer stand for, by type of resource.
_PRODUCER: Mapping[ResourceType, tuple[Operation, ...]] = {
    "topic": ("write", "describe", "create"),
    "transactional_id": ("write", "describe"),
}
_CONSUMER: Mapping[ResourceType, tuple[Operation, ...]] = {"topic": ("read", "describe"), "group": ("read",)}


def _texts(flag: str, help_: str, metavar: str = "NAME") -> Any:
    return Annotated[Texts, typer.Option(flag, metavar=metavar, help=help_)]


# For each parameter of `acl add` and `acl remove`: its annotation for typer, and its default.
_OPTIONS: Mapping[str, tuple[Any, Any]] = {
    **{
        name: (_texts(_FLAGS.get(name, f"--{name.replace('_', '-')}"), "Repeatable.", "RESOURCE"), None)
        for name in OPERATIONS
    },
    "prefixed": (
        Annotated[bool, typer.Option("--prefixed", help="Take the names as prefixes, as if they ended in *.")],
        False,
    ),
    "deny": (Annotated[bool, typer.Option("--deny", help="Deny it, whatever else allows it.")], False),
    "host": (Annotated[str | None, typer.Option(metavar="ADDRESS", help="Only from this address.")], None),
    "allow_principal": (_texts("--allow-principal", "As in Kafka's tools, like all that follow.", "User:NAME"), None),
    "deny_principal": (_texts("--deny-principal", "", "User:NAME"), None),
    "operation": (_texts("--operation", "For --topic, --group and so on. Default: all."), None),
    "topic": (_texts("--topic", ""), None),
    "group": (_texts("--group", ""), None),
    "transactional_id": (_texts("--transactional-id", ""), None),
    "cluster": (Annotated[bool, typer.Option("--cluster")], False),
    "producer": (Annotated[bool, typer.Option("--producer", help="What a producer needs.")], False),
    "consumer": (Annotated[bool, typer.Option("--consumer", help="What a consumer needs.")], False),
    "pattern": (
        Annotated[str, typer.Option("--resource-pattern-type", metavar="TYPE", help="literal or prefixed.")],
        "literal",
    ),
}


@dataclass(frozen=True, slots=True)
class AclOptions:
    """The principals, operations, resources and host that the options name."""

    allowed: tuple[str, ...]
    """The principals that are allowed."""
    denied: tuple[str, ...]
    uses: tuple[tuple[Operation | None, AclResourcePattern], ...]
    """Pairs of an operation and a resource. None stands for every operation."""
    host: str | None
    reads_users: bool = False
    """Whether they have `--read cluster`, which also allows READ_USERS. Kafka's spelling of it does not."""

    def user_readers(self) -> list[Acl]:
        """Return the ACLs for READ_USERS, which only users who log in and roles can have."""
        named = [who for who in self.allowed if self.reads_users and who not in _EVERYBODY]
        return [Acl(who, "read_users", "cluster", CLUSTER_NAME, host=self.host or "*") for who in named]

    def acls(self) -> list[Acl]:
        """Return the ACLs to add. Raises BadParameter if something is missing."""
        if not self.allowed and not self.denied:
            raise typer.BadParameter("say for whom, as in `alice`, `Role:writers`, or `'*'` for all users")
        if not self.uses:
            raise typer.BadParameter("say what, as in `--read topic:orders`")
        return [
            Acl(
                who,
                operation or "all",
                resource.type,
                resource.name,
                prefixed=resource.prefixed,
                denies=denies,
                host=self.host or "*",
            )
            for denies, principals in ((False, self.allowed), (True, self.denied))
            for who in principals
            for operation, resource in self.uses
        ]

    def filters(self) -> list[AclFilter]:
        """Return filters for the ACLs that the same options have added. An option left out matches anything."""
        if not (self.allowed or self.denied or self.uses):
            raise typer.BadParameter("say which, as in `alice` or `--read topic:orders`")
        # Pairs of a principal and `denies`. A principal that is named without any operation matches its denials too.
        principal_filters: list[tuple[str | None, bool | None]] = [
            (who, False if self.uses else None) for who in self.allowed
        ]
        principal_filters += [(who, True) for who in self.denied]
        return [
            AclFilter(
                principal=who,
                operation=operation,
                resource_type=resource and resource.type,
                resource_name=resource and resource.name,
                prefixed=None if resource is None or resource == _CLUSTER else resource.prefixed,
                denies=denies,
                host=self.host,
            )
            for who, denies in principal_filters or [(None, None)]
            for operation, resource in self.uses or [(None, None)]
        ]


def parameters() -> list[inspect.Parameter]:
    """Return the parameters of a command that takes these options."""
    kind = inspect.Parameter.KEYWORD_ONLY
    return [
        inspect.Parameter(name, kind, default=default, annotation=annotation)
        for name, (annotation, default) in _OPTIONS.items()
    ]


def selection(principals: Sequence[str], given: Mapping[str, Any]) -> AclOptions:
    """Collect the options' values. `given` has a value for each of `parameters`."""
    if given["pattern"].lower() not in {"literal", "prefixed"}:
        raise typer.BadParameter("it is literal or prefixed", param_hint="--resource-pattern-type")
    named = tuple(map(principal_of, principals))
    allowed = tuple(map(principal_of, given["allow_principal"] or ()))
    denied = tuple(map(principal_of, given["deny_principal"] or ()))
    uses = [(operation, resource_of(text)) for name, operation in OPERATIONS.items() for text in given[name] or ()]
    if given["prefixed"]:
        uses = [(operation, one._replace(prefixed=one.name != "*" and one != _CLUSTER)) for operation, one in uses]
    return AclOptions(
        allowed=allowed if given["deny"] else (*named, *allowed),
        denied=(*named, *denied) if given["deny"] else denied,
        uses=(*uses, *_as_in_kafka(given)),
        host=given["host"],
        reads_users=("read", _CLUSTER) in uses,
    )


def _as_in_kafka(given: Mapping[str, Any]) -> Iterable[tuple[Operation | None, AclResourcePattern]]:
    """Collect the values of the options that come from Kafka's tools."""
    prefixed = given["prefixed"] or given["pattern"].lower() == "prefixed"
    resources = [
        AclResourcePattern(type_, name, prefixed and name != "*")
        for option, type_ in _KAFKA_RESOURCES.items()
        for name in given[option] or ()
    ]
    resources += [_CLUSTER] if given["cluster"] else []
    for resource in resources:
        roles = [role for role, wanted in ((_PRODUCER, given["producer"]), (_CONSUMER, given["consumer"])) if wanted]
        named_operations = [operation_of(text) for text in given["operation"] or ()]
        for operation in dict.fromkeys(
            [*named_operations, *(one for role in roles for one in role.get(resource.type, ()))]
        ):
            yield operation, resource
        if not named_operations and not roles:
            yield None, resource


# ---- The commands.

READ_USERS_VERSION = "0.23"
"""The first version whose nodes have the operation READ_USERS."""
COLUMNS = ("principal", "rule", "operation", "resource", "host")

app = typer.Typer(help="Say who may do what.", no_args_is_help=True, rich_markup_mode=None)

Principals = Annotated[
    list[str] | None,
    typer.Argument(metavar="WHO...", help="alice, Role:writers, or '*' for all who log in.", show_default=False),
]
Resources = Annotated[
    list[str] | None, typer.Option(metavar="RESOURCE", help="Only what concerns it, as topic:orders. Repeatable.")
]


class AclOperationChoice(StrEnum):
    """The operations, spelled as on the command line."""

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
    READ_USERS = "read-users"


def _takes_rules(function: Callable[..., int]) -> Callable[..., int]:
    """Give a command the options in `_OPTIONS`. Typer passes their values in `**given`."""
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
    principal_filters: list[str | None] = [principal_of(one) for one in principals or ()]
    named: list[AclResourcePattern | None] = [resource_of(text) for text in resource or ()]
    filters = [
        AclFilter(
            principal=who,
            resource_type=one and one.type,
            resource_name=one and one.name,
            # For a single resource, also list the ACLs that cover it by a prefix or a wildcard.
            affecting=one is not None and not one.prefixed,
        )
        for who in principal_filters or [None]
        for one in named or [None]
    ]

    async def once(admin: Admin) -> int:
        acls = list(dict.fromkeys([acl for acl_filter in filters for acl in await admin.list_acls(acl_filter)]))
        show(settings, {"acls": [_document(acl) for acl in acls]}, _table(acls))
        _warn(acls)
        return EXIT_OK

    return ask(settings, once)


@command(app, "add", "bootstrap", "timeout", changes=True)
@_takes_rules
def add(settings: Settings, principals: Principals = None, **given: Any) -> int:
    """Allow or deny operations. What no ACL allows is denied, and a denial takes precedence.

    RESOURCE is topic:NAME, group:NAME, transactional-id:NAME, subject:NAME or cluster. A trailing * matches all names
    with that prefix. Read, write, delete and alter each include describe. `--read cluster` also allows read-users,
    which shows the hashes of passwords and tokens to a mirror.

    A queue has the ACLs of the group with its name, so queue:NAME means group:NAME. A worker needs --read on it and
    on its topics. To create and alter it needs --alter-configs; to retry, purge, reset and delete it, --delete.

    \b
    Examples:
      penstock acl add alice --read topic:orders --read group:billing
      penstock acl add mailer --read queue:mailing --read topic:mails
      penstock acl add Role:writers --write topic:orders- --prefixed
      penstock acl add --allow-principal User:alice --consumer --topic orders --group billing
    """
    options = selection(principals or (), given)
    named, readers = options.acls(), options.user_readers()

    async def once(admin: Admin) -> int:
        # This is asked first, because the new ACLs may take the caller's own rights.
        unused = await _roles_without_users(admin, named)
        is_upgraded = not readers or await _knows_read_users(admin)
        acls = [*named, *readers] if is_upgraded else named
        await admin.add_acls(acls)
        show(settings, {"acls": [_document(acl) for acl in acls]}, _table(acls))
        _warn(acls)
        for role in unused:
            say(f"penstock: no user has the role {role!r} yet, so its ACLs apply to nobody")
        if readers:
            say("penstock: --read cluster shows the hashes of all passwords and tokens; --describe cluster does not")
        if not is_upgraded:
            say(f"penstock: some nodes are older than {READ_USERS_VERSION}. Run this again when all are upgraded")
        return EXIT_OK

    return ask(settings, once)


@command(app, "remove", "bootstrap", "timeout", "dry_run", "yes")
@_takes_rules
def remove(settings: Settings, principals: Principals = None, **given: Any) -> int:
    """Remove what `penstock acl add` has added with the same arguments. With fewer arguments, remove all matches.

    Exit code 1 if nothing matches, unless the user does not exist: `penstock user delete` has removed its rights.

    \b
    Examples:
      penstock acl remove alice --read topic:orders
      penstock acl remove alice --dry-run
    """
    options = selection(principals or (), given)
    filters = options.filters()

    async def once(admin: Admin) -> int:
        acls = await admin.remove_acls(filters, validate_only=True)
        if options.reads_users:  # not by a filter, which older nodes would have to understand
            others = await admin.list_acls(AclFilter(resource_type="cluster"))
            acls += [acl for acl in others if acl.operation == "read_users" and replace(acl, operation="read") in acls]
        if acls and not settings.dry_run:
            confirm(settings, f"Remove {_count(acls)}?" if len(acls) > 1 else f"Remove what {acl_text(acls[0])}?")
            acls = await admin.remove_acls(acls)
        document = {"removed": [_document(acl) for acl in acls], "dry_run": settings.dry_run}
        show(settings, document, _table(acls))
        if acls:
            return EXIT_OK
        is_gone = await _are_no_users(admin, options.allowed)
        say("penstock: there is no such ACL" + (", and no such user" if is_gone else ""))
        return EXIT_OK if is_gone else EXIT_FAILED

    return ask(settings, once)


@command(app, "check", "bootstrap", "timeout")
def check(
    settings: Settings,
    user: Annotated[str, typer.Argument(metavar="USER", show_default=False)],
    operation: Annotated[
        AclOperationChoice, typer.Argument(metavar="OPERATION", case_sensitive=False, show_default=False)
    ],
    resource: Annotated[str, typer.Argument(metavar="RESOURCE", help="As in topic:orders.", show_default=False)],
    host: Annotated[str | None, typer.Option(metavar="ADDRESS", help="The user's address.")] = None,
) -> int:
    """Say whether a user may do something, and which ACL decides that. Exit code 1 if it may not.

    \b
    Example: penstock acl check alice read topic:orders
    """
    name, pattern = user.removeprefix("User:"), resource_of(resource)
    operation_name = cast("Operation", operation.value.replace("-", "_"))

    async def once(admin: Admin) -> int:
        decision = await admin.check_access(operation_name, pattern.type, pattern.name, user=name, host=host)
        enforced = (await admin.identity()).access_control
        why = _why(decision.decided_by, administrator=decision.administrator)
        document = {
            "allowed": decision.allowed,
            "administrator": decision.administrator,
            "decided_by": decision.decided_by and _document(decision.decided_by),
            "access_control": enforced,
        }
        lines = [f"{name} {'may' if decision.allowed else 'may not'} {operation.value} {resource}: {why}"]
        if decision.decided_by is None and not decision.allowed:
            lines.append(f"to allow it: {grant_command(name, operation_name, resource)}")
        lines += [] if enforced else ["access control is off: everybody may do everything"]
        show(settings, document, *lines)
        return EXIT_OK if decision.allowed else EXIT_FAILED

    return ask(settings, once)


# -- inside


def _warn(acls: Sequence[Acl]) -> None:
    for text in dict.fromkeys(filter(None, map(warning_of, acls))):
        say(f"penstock: an ACL has no effect: {text}")


async def _roles_without_users(admin: Admin, acls: Sequence[Acl]) -> list[str]:
    roles = {acl.principal.removeprefix("Role:") for acl in acls if acl.principal.startswith("Role:")}
    if not roles:
        return []
    try:
        users = await admin.list_users()
    except AccessDeniedError:  # a warning is no reason to refuse the ACLs
        return []
    return sorted(roles - {role for user in users for role in user.roles})


async def _knows_read_users(admin: Admin) -> bool:
    return not any(NodeVersion.of(one.version).is_before(READ_USERS_VERSION) for one in await admin.list_brokers())


async def _are_no_users(admin: Admin, principals: Sequence[str]) -> bool:
    """Return whether there are principals, and each could be a deleted user: it is no user, and is allowed nothing."""
    if not principals or any(who in _EVERYBODY or not who.startswith("User:") for who in principals):
        return False
    known = {f"User:{user.name}" for user in await admin.list_users()}
    known |= {acl.principal for acl in await admin.list_acls(AclFilter(denies=False))}  # such as by a certificate
    return known.isdisjoint(principals)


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
        **copy_fields(copied_from=acl.copied_from),
    }


def _table(acls: Sequence[Acl]) -> OutputTable:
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
    return table_with_copies(COLUMNS, rows, "copied from", [sources_text(acl.copied_from) for acl in acls])
