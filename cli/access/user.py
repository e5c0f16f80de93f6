"""`penstock user`: manages users and their tokens. `penstock whoami`: shows the user that the caller logs in as."""

import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any

import typer

from penstock.cli.access.copies import copy_fields, sources_text, table_with_copies
from penstock.cli.common.arguments import confirm, delete_each, each, finish, with_errors
from penstock.cli.common.output import EXIT_OK, OutputTable, ask, say, show
from penstock.cli.common.times import time_text
from penstock.cli.settings import Format, Settings, command
from penstock.client import (
    AccessDeniedError,
    AclFilter,
    Admin,
    Identity,
    TokenDescription,
    UnknownUserError,
    UserDescription,
)
from penstock.client.checks import invalid
from penstock.client.clock import SystemClock
from penstock.client.places import PositionSyntaxError, parse_moment
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason
from penstock.protocol.secret_output import make_output_private
from penstock.protocol.text_files import EncodingError, FileError, decode, read_bytes, read_stream

# ---- Reads passwords: from the terminal, which does not show them, from a file, or from standard input.
#
# Passwords are never arguments, because other users of the machine could see those.

MAX_PASSWORD_INPUT_BYTES = 8_000
"""At most this much input is read. It is more than the longest password needs."""
_EMPTY_LINES = re.compile(r"[\r\n]\s*\Z")


def new_password(*, asks: bool, file: Path | None) -> str | None:
    """Return the password from --password or --password-file, or None if neither is given."""
    if asks and file is not None:
        raise typer.BadParameter("give --password or --password-file, not both")
    if not asks and file is None:
        return None
    if file is None and sys.stdin.isatty():
        return str(typer.prompt("New password", hide_input=True, confirmation_prompt=True, err=True))
    try:
        if file is None or str(file) == "-":
            return _password(
                read_stream(sys.stdin.buffer, "standard input", MAX_PASSWORD_INPUT_BYTES), "standard input"
            )
        return _password(read_bytes(file, MAX_PASSWORD_INPUT_BYTES), str(file))
    except FileError as error:
        raise typer.BadParameter(str(error), param_hint="--password-file" if file else None) from error


def _password(content: bytes, name: str) -> str:
    """Return the only line of the content. Leading and trailing spaces belong to the password."""
    try:
        password = _EMPTY_LINES.sub("", decode(content, name))
    except EncodingError:  # its message shows a byte of the password
        raise typer.BadParameter(f"the password in {name} is not UTF-8: save it as UTF-8") from None
    if not password or "\n" in password:
        raise typer.BadParameter(f"{name} must have the password as its only line")
    if password != password.strip():
        say(f"penstock: the password in {name} begins or ends with a space, which is a part of it")
    return password


# ---- `penstock user token`: create, list and revoke the tokens with which programs authenticate.

TOKEN_COLUMNS = ("user", "token", "created", "expires", "description")

token_app = typer.Typer(
    help="Tokens, with which programs say who they are.", no_args_is_help=True, rich_markup_mode=None
)


@command(token_app, "create", "bootstrap", "timeout", changes=True)
def create_token(
    settings: Settings,
    user: Annotated[
        str | None, typer.Argument(metavar="USER", help="Is created if it does not exist. Default: you.")
    ] = None,
    expires: Annotated[
        str | None,
        typer.Option(metavar="WHEN", help="As 90d, 12h or 2027-01-31. Default: it is valid until it is revoked."),
    ] = None,
    description: Annotated[str, typer.Option(help="What it is for.")] = "",
) -> int:
    """Make a token, and print it alone on standard output. Nobody can read it again.

    If the output is a file, only its owner can read it afterwards.

    With security.require_login, a token that you make with your password ends when that is changed, unless you may
    alter the cluster.

    \b
    Examples:
      penstock user token create billing --expires 90d > billing.token
      export PENSTOCK_TOKEN=$(penstock user token create billing --expires 90d)
    """
    lifetime_ms = None if expires is None else _lifetime_ms(expires, SystemClock().wall_ms())

    async def once(admin: Admin) -> int:
        created = await admin.create_token(user, lifetime_ms=lifetime_ms, description=description)
        make_output_private()
        document = {"token": created.token, "user": created.user, **token_document(created.details)}
        show(
            settings,
            document,
            OutputTable(("token",), [(created.token,)]) if settings.format is Format.TSV else created.token,
        )
        if not settings.is_json:
            until = (
                f"until {time_text(created.details.expires_ms)}"
                if created.details.expires_ms
                else "until it is revoked"
            )
            say(f"token {created.details.token_id} logs a program in as {created.user}; it is valid {until}")
        return EXIT_OK

    return ask(settings, once)


@command(token_app, "list", "bootstrap", "timeout", "watch")
def list_tokens(
    settings: Settings,
    user: Annotated[str | None, typer.Argument(metavar="USER", help="Only those of this user.")] = None,
) -> int:
    """List tokens, without their secrets.

    \b
    Example: penstock user token list billing
    """

    async def once(admin: Admin) -> int:
        users = [one for one in await admin.list_users() if user in (None, one.name)]
        tokens = [(one.name, token) for one in users for token in one.tokens]
        document = {"tokens": [{"user": name, **token_document(token)} for name, token in tokens]}
        rows = [_token_row(name, token) for name, token in tokens]
        sources = [sources_text(token.copied_from) for _, token in tokens]
        show(settings, document, table_with_copies(TOKEN_COLUMNS, rows, "copied from", sources))
        return EXIT_OK

    return ask(settings, once)


@command(token_app, "revoke", "bootstrap", "timeout", "dry_run", "yes")
def revoke_token(
    settings: Settings,
    tokens: Annotated[
        list[str], typer.Argument(metavar="TOKEN...", help="As `penstock user token list` shows.", show_default=False)
    ],
) -> int:
    """Revoke tokens. Programs that use them lose their access at once.

    \b
    Example: penstock user token revoke 3f9c2a71d04be856
    """
    token_ids = list(dict.fromkeys(tokens))
    if not settings.dry_run:
        confirm(settings, f"Revoke {', '.join(token_ids)}? Programs that use them lose their access at once.")

    async def once(admin: Admin) -> int:
        owners = await _owners(admin, token_ids)
        revoked: list[str] = []

        async def end(token_id: str) -> None:
            if token_id not in owners:
                raise invalid(f"no user has a token {token_id!r}")
            if not settings.dry_run:
                await admin.revoke_token(token_id, owners[token_id])
            revoked.append(token_id)

        errors = await each(token_ids, end)
        verb = "could be revoked" if settings.dry_run else "revoked"
        document = {"revoked": [] if settings.dry_run else revoked, "dry_run": settings.dry_run}
        show(settings, with_errors(document, errors), *(f"token {token_id} {verb}" for token_id in revoked))
        return finish(settings, errors)

    return ask(settings, once)


def token_document(token: TokenDescription) -> dict[str, Any]:
    """Return a token as a JSON object, without its secret."""
    fields = {name: getattr(token, name) for name in ("token_id", "description", "created_ms", "expires_ms")}
    return fields | copy_fields(copied_from=token.copied_from)


async def _owners(admin: Admin, token_ids: Sequence[str]) -> dict[str, str | None]:
    """Return the owner of each token. None stands for the caller, if it may not see the tokens of others."""
    try:
        users = await admin.list_users()
    except AccessDeniedError:
        return dict.fromkeys(token_ids)
    return {token.token_id: user.name for user in users for token in user.tokens}


def _token_row(user: str, token: TokenDescription) -> tuple[str | None, ...]:
    expires = time_text(token.expires_ms) if token.expires_ms else None
    return user, token.token_id, time_text(token.created_ms), expires, token.description or None


def _lifetime_ms(text: str, now_ms: int) -> int:
    """Parse a duration, or a time of expiry."""
    try:
        return -parse_moment(f"-{text}", 0)
    except PositionSyntaxError:
        pass
    try:
        lifetime_ms = parse_moment(text, now_ms) - now_ms
    except PositionSyntaxError:
        lifetime_ms = 0
    if lifetime_ms <= 0:
        raise typer.BadParameter(
            f"{text!r} is not a duration like 90d, or a time in the future", param_hint="--expires"
        )
    return lifetime_ms


# ---- `penstock user` and `penstock whoami`.

COLUMNS = ("user", "administrator", "roles", "password", "tokens")

app = typer.Typer(help="Create users, and the tokens of programs.", no_args_is_help=True, rich_markup_mode=None)
app.add_typer(token_app, name="token")

Name = Annotated[str, typer.Argument(metavar="USER", help="The user's name.", show_default=False)]
Password = Annotated[
    bool, typer.Option("--password", help="Ask for a password. Without a terminal: read it from standard input.")
]
PasswordFile = Annotated[Path | None, typer.Option("--password-file", help="Has the password. -: standard input.")]


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(settings: Settings) -> int:
    """List the users, and the administrators that the node's configuration names.

    Others that have only a certificate are not among them.

    \b
    Example: penstock user list
    """

    async def once(admin: Admin) -> int:
        users = await admin.list_users(with_configured_administrators=True)
        show(
            settings,
            {"users": [user_document(user) for user in users]},
            table_with_copies(COLUMNS, [_row(one) for one in users], "copied", [_copied(one) for one in users]),
        )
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
    """Delete users with their passwords, their tokens and the ACLs that allow them something. Their denials stay.

    \b
    Example: penstock user delete alice --yes
    """
    user_names = list(dict.fromkeys(names))
    if not settings.dry_run:
        confirm(settings, f"Delete {', '.join(user_names)}? Their rights end, and their programs lose access at once.")

    async def once(admin: Admin) -> int:
        deleted, errors = await delete_each(
            settings,
            user_names,
            lambda name: _delete(admin, name, dry_run=settings.dry_run),
            ignored=(UnknownUserError,) if if_exists else (),
            label=lambda name: f"user {name}",
        )
        for name in [name for name in deleted if await admin.list_acls(AclFilter(principal=f"User:{name}"))]:
            say(f"some ACLs of {name} stay; `{command_line('penstock acl remove', name)}` removes them")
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
        identity = await admin.identity()
        show(
            settings, {name: getattr(identity, name) for name in type(identity).__dataclass_fields__}, *_lines(identity)
        )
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
        "configured_administrator": user.configured_administrator,
        "roles": user.roles,
        "passwords": user.passwords,
        "tokens": [token_document(token) for token in user.tokens],
        **copy_fields(
            copied_from=user.copied_from, copied_roles=user.copied_roles, has_copied_password=user.has_copied_password
        ),
    }


def _copied(user: UserDescription) -> str | None:
    """Say from where a user is copied, or else which of its parts are copies."""
    if user.copied_from:
        return f"from {sources_text(user.copied_from)}"
    has_tokens = any(token.copied_from for token in user.tokens)
    return ",".join(copy_fields(roles=user.copied_roles, password=user.has_copied_password, tokens=has_tokens)) or None


def _row(user: UserDescription) -> tuple[str | int | None, ...]:
    roles, administrator = ",".join(user.roles) or None, "yes" if user.administrator else None
    if user.configured_administrator:
        administrator = "yes, and by configuration" if user.administrator else "by configuration"
    return user.name, administrator, roles, "yes" if user.passwords else None, len(user.tokens)


def _lines(identity: Identity) -> list[str]:
    how = f"by {identity.method}" if identity.method else "the cluster does not know you"
    lines = [f"{identity.user} ({how}, from {identity.host})"]
    if identity.administrator:
        lines.append("administrator: may do everything")
    if identity.roles:
        lines.append(f"roles: {', '.join(identity.roles)}")
    if not identity.access_control:
        lines.append("access control is off: everybody may do everything")
    return lines
