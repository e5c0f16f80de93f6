"""`penstock user`: list, create, alter and delete users. `penstock whoami`: the user that this command is."""

from pathlib import Path
from typing import Annotated, Any

import typer

from penstock.client import AclFilter, Admin, Identity, UnknownUserError, UserDescription
from penstock.client.checks import invalid
from penstock.client.cli import user_token
from penstock.client.cli.items import each, finish, with_errors
from penstock.client.cli.output import EXIT_OK, Table, ask, say, show
from penstock.client.cli.passwords import new_password
from penstock.client.cli.settings import Settings, command
from penstock.client.cli.topic import confirm
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason

COLUMNS = ("user", "administrator", "roles", "password", "tokens")

app = typer.Typer(help="Create users, and the tokens of programs.", no_args_is_help=True, rich_markup_mode=None)
app.add_typer(user_token.app, name="token")

Name = Annotated[str, typer.Argument(metavar="USER", help="The user's name.", show_default=False)]
Password = Annotated[
    bool, typer.Option("--password", help="Ask for a password. Without a terminal: read it from standard input.")
]
PasswordFile = Annotated[Path | None, typer.Option("--password-file", help="Has the password. -: standard input.")]


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(settings: Settings) -> int:
    """List the users. Those that have only a certificate are not among them.

    \b
    Example: penstock user list
    """

    async def once(admin: Admin) -> int:
        users = await admin.list_users()
        show(settings, {"users": [user_document(user) for user in users]}, Table(COLUMNS, [_row(one) for one in users]))
        return EXIT_OK

    return ask(settings, once)


@command(app, "create", "bootstrap", "timeout", changes=True)
def create(  # noqa: PLR0913  the options of the command
    settings: Settings,
    *,
    name: Name,
    password: Password = False,
    password_file: PasswordFile = None,
    administrator: Annotated[bool, typer.Option("--administrator", help="The user may do everything.")] = False,
    role: Annotated[
        list[str] | None, typer.Option(metavar="ROLE", help="ACLs can name it, as in Role:writers. Repeatable.")
    ] = None,
    if_not_exists: Annotated[bool, typer.Option("--if-not-exists", help="Keep a user that exists as it is.")] = False,
) -> int:
    """Create a user. It may do nothing yet: `penstock acl add` grants it rights.

    A person needs a password, a program a token (`penstock user token create`) or a certificate.

    \b
    Examples:
      penstock user create alice --password
      penstock user create billing --role writers
    """
    secret = new_password(asks=password, file=password_file)

    async def once(admin: Admin) -> int:
        present = await _find(admin, name)
        if present is not None and not if_not_exists:
            raise invalid(f"user {name!r} exists already; `penstock user alter` changes it")
        user = present or await admin.alter_user(
            name, password=secret, administrator=administrator or None, roles=role or None
        )
        show(settings, user_document(user), f"user {name} {'exists already' if present else 'created'}")
        return EXIT_OK

    return ask(settings, once)


@command(app, "alter", "bootstrap", "timeout", changes=True)
def alter(  # noqa: PLR0913  the options of the command
    settings: Settings,
    *,
    name: Name,
    password: Password = False,
    password_file: PasswordFile = None,
    no_password: Annotated[bool, typer.Option("--no-password", help="Remove the password.")] = False,
    administrator: Annotated[
        bool | None, typer.Option("--administrator/--no-administrator", help="Whether the user may do everything.")
    ] = None,
    role: Annotated[
        list[str] | None, typer.Option(metavar="ROLE", help="Replaces all roles that the user has. Repeatable.")
    ] = None,
    no_roles: Annotated[bool, typer.Option("--no-roles", help="Remove all roles.")] = False,
) -> int:
    """Change a user. What is not named stays.

    \b
    Examples:
      penstock user alter alice --password
      penstock user alter billing --role writers --role readers
    """
    secret = new_password(asks=password, file=password_file)
    if (secret is not None and no_password) or (role and no_roles):
        raise typer.BadParameter("an option and its opposite are given")
    if secret is None and administrator is None and not (no_password or role or no_roles):
        raise typer.BadParameter("say what to change, as in --password")

    async def once(admin: Admin) -> int:
        if await _find(admin, name) is None:
            raise UnknownUserError(Reason.UNKNOWN_USER, f"no user is named {name!r}", {"user": name})
        roles = [] if no_roles else role or None
        user = await admin.alter_user(
            name, password=secret, remove_password=no_password, administrator=administrator, roles=roles
        )
        show(settings, user_document(user), f"user {name} changed")
        return EXIT_OK

    return ask(settings, once)


@command(app, "delete", "bootstrap", "timeout", "dry_run", "yes")
def delete(
    settings: Settings,
    names: Annotated[list[str], typer.Argument(metavar="USER...", help="Names of users.", show_default=False)],
    if_exists: Annotated[bool, typer.Option("--if-exists", help="Ignore users that do not exist.")] = False,
) -> int:
    """Delete users with their passwords and tokens. Their ACLs stay.

    \b
    Example: penstock user delete alice --yes
    """
    wanted = list(dict.fromkeys(names))
    if not settings.dry_run:
        confirm(settings, f"Delete {', '.join(wanted)}? Programs that use their tokens lose their access at once.")

    async def once(admin: Admin) -> int:
        deleted: list[str] = []

        async def remove(name: str) -> None:
            try:
                await _delete(admin, name, dry_run=settings.dry_run)
            except UnknownUserError:
                if not if_exists:
                    raise
            else:
                deleted.append(name)

        errors = await each(wanted, remove)
        verb = "could be deleted" if settings.dry_run else "deleted"
        document = {"deleted": [] if settings.dry_run else deleted, "dry_run": settings.dry_run}
        show(settings, with_errors(document, errors), *(f"user {name} {verb}" for name in deleted))
        for name in [name for name in deleted if await admin.list_acls(AclFilter(principal=f"User:{name}"))]:
            say(f"the ACLs of {name} stay; `{command_line('penstock acl remove', name)}` removes them")
        return finish(settings, errors)

    return ask(settings, once)


def register(app: typer.Typer) -> None:
    """Add `whoami`."""
    command(app, "whoami", "bootstrap", "timeout")(whoami)


def whoami(settings: Settings) -> int:
    """Show who you are to the cluster, and how it knows.

    \b
    Example: penstock whoami --token-file alice.token
    """

    async def once(admin: Admin) -> int:
        found = await admin.identity()
        show(settings, {name: getattr(found, name) for name in type(found).__dataclass_fields__}, *_lines(found))
        return EXIT_OK

    return ask(settings, once)


# -- inside


async def _find(admin: Admin, name: str) -> UserDescription | None:
    return next((user for user in await admin.list_users() if user.name == name), None)


async def _delete(admin: Admin, name: str, *, dry_run: bool) -> None:
    if not dry_run:
        await admin.delete_user(name)
    elif await _find(admin, name) is None:
        raise UnknownUserError(Reason.UNKNOWN_USER, f"no user is named {name!r}", {"user": name})


def user_document(user: UserDescription) -> dict[str, Any]:
    """Return a user as a JSON object."""
    return {
        "name": user.name,
        "administrator": user.administrator,
        "roles": user.roles,
        "passwords": user.passwords,
        "tokens": [user_token.token_document(token) for token in user.tokens],
    }


def _row(user: UserDescription) -> tuple[str | int | None, ...]:
    roles, administrator = ",".join(user.roles) or None, "yes" if user.administrator else None
    return user.name, administrator, roles, "yes" if user.passwords else None, len(user.tokens)


def _lines(found: Identity) -> list[str]:
    how = f"by {found.method}" if found.method else "the cluster does not know you"
    lines = [f"{found.user} ({how}, from {found.host})"]
    if found.administrator:
        lines.append("administrator: may do everything")
    if found.roles:
        lines.append(f"roles: {', '.join(found.roles)}")
    if not found.access_control:
        lines.append("access control is off: everybody may do everything")
    return lines
