"""`penstock user token`: create, list and revoke the tokens with which programs say who they are."""

from collections.abc import Sequence
from typing import Annotated, Any

import typer

from penstock.client import AccessDeniedError, Admin, TokenDescription
from penstock.client.checks import invalid
from penstock.client.cli.items import each, finish, with_errors
from penstock.client.cli.output import EXIT_OK, Table, ask, say, show
from penstock.client.cli.settings import Format, Settings, command
from penstock.client.cli.times import time_text
from penstock.client.cli.topic import confirm
from penstock.client.clock import SystemClock
from penstock.client.places import PlaceError, parse_moment

COLUMNS = ("user", "token", "created", "expires", "description")

app = typer.Typer(help="Tokens, with which programs say who they are.", no_args_is_help=True, rich_markup_mode=None)


@command(app, "create", "bootstrap", "timeout", changes=True)
def create(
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

    \b
    Examples:
      penstock user token create billing --expires 90d > billing.token
      export PENSTOCK_TOKEN=$(penstock user token create billing --expires 90d)
    """
    lifetime_ms = None if expires is None else _lifetime_ms(expires, SystemClock().wall_ms())

    async def once(admin: Admin) -> int:
        made = await admin.create_token(user, lifetime_ms=lifetime_ms, description=description)
        document = {"token": made.token, "user": made.user, **token_document(made.details)}
        show(settings, document, Table(("token",), [(made.token,)]) if settings.format is Format.TSV else made.token)
        if not settings.is_json:
            until = f"until {time_text(made.details.expires_ms)}" if made.details.expires_ms else "until it is revoked"
            say(f"token {made.details.token_id} says that a program is {made.user}; it is valid {until}")
        return EXIT_OK

    return ask(settings, once)


@command(app, "list", "bootstrap", "timeout", "watch")
def list_(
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
        show(settings, document, Table(COLUMNS, [_row(name, token) for name, token in tokens]))
        return EXIT_OK

    return ask(settings, once)


@command(app, "revoke", "bootstrap", "timeout", "dry_run", "yes")
def revoke(
    settings: Settings,
    tokens: Annotated[
        list[str], typer.Argument(metavar="TOKEN...", help="As `penstock user token list` shows.", show_default=False)
    ],
) -> int:
    """Revoke tokens. Programs that use them lose their access at once.

    \b
    Example: penstock user token revoke 3f9c2a71d04be856
    """
    wanted = list(dict.fromkeys(tokens))
    if not settings.dry_run:
        confirm(settings, f"Revoke {', '.join(wanted)}? Programs that use them lose their access at once.")

    async def once(admin: Admin) -> int:
        owners = await _owners(admin, wanted)
        revoked: list[str] = []

        async def end(token_id: str) -> None:
            if token_id not in owners:
                raise invalid(f"no user has a token {token_id!r}")
            if not settings.dry_run:
                await admin.revoke_token(token_id, owners[token_id])
            revoked.append(token_id)

        errors = await each(wanted, end)
        verb = "could be revoked" if settings.dry_run else "revoked"
        document = {"revoked": [] if settings.dry_run else revoked, "dry_run": settings.dry_run}
        show(settings, with_errors(document, errors), *(f"token {token_id} {verb}" for token_id in revoked))
        return finish(settings, errors)

    return ask(settings, once)


def token_document(token: TokenDescription) -> dict[str, Any]:
    """Return a token as a JSON object, without its secret."""
    return {name: getattr(token, name) for name in type(token).__dataclass_fields__}


async def _owners(admin: Admin, token_ids: Sequence[str]) -> dict[str, str | None]:
    """Return whose tokens these are. None: the caller's, who may not see those of others."""
    try:
        users = await admin.list_users()
    except AccessDeniedError:
        return dict.fromkeys(token_ids)
    return {token.token_id: user.name for user in users for token in user.tokens}


def _row(user: str, token: TokenDescription) -> tuple[str | None, ...]:
    expires = time_text(token.expires_ms) if token.expires_ms else None
    return user, token.token_id, time_text(token.created_ms), expires, token.description or None


def _lifetime_ms(text: str, now_ms: int) -> int:
    """Parse a duration, or the time of the end."""
    try:
        return -parse_moment(f"-{text}", 0)
    except PlaceError:
        pass
    try:
        lifetime_ms = parse_moment(text, now_ms) - now_ms
    except PlaceError:
        lifetime_ms = 0
    if lifetime_ms <= 0:
        raise typer.BadParameter(f"{text!r} is not a duration like 90d, or a time to come", param_hint="--expires")
    return lifetime_ms
