"""Judges whether the users of a mirror's source could go on at its target, which is "here", and words that. Pure.

Each site has administrators of its own, and the mirror has users of its own. They are named, and fail no switch.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from penstock.client.admin.access import Acl, UserDescription
from penstock.client.mirror.rights import ANY, OTHER, LackedRight, MirrorScope, RightsComparison, SiteAccess
from penstock.protocol.limits import MAX_COMPARISON_CHARACTERS
from penstock.protocol.printable import command_line, shell_word
from penstock.v1 import mirror_service_pb2 as pb

NAMED = 10
"""A result names so many users, and counts the rest."""
NAME_CHARACTERS = 80
NOTE_CHARACTERS = 400
ANONYMOUS = "ANONYMOUS"
_REMEDY = (
    "to keep users, tokens and ACLs in step, add --users: `penstock mirror run --users`. If the mirror has it, its "
    "output says what it leaves out"
)
_KAFKA_REMEDY = "to copy the ACLs, add --acls: `penstock mirror run --acls`"
_KAFKA = "Kafka does not tell its logins and super users, so only ACLs are compared. Try each program's login here"


class SwitchJudge:
    """One comparison. Pass each of `users` to `judge`, and then take the `result`.

    `own_users` are the mirror's. `now_ms` is wall time. A source that is Kafka has only ACLs.
    """

    def __init__(
        self, source: SiteAccess, here: SiteAccess, scope: MirrorScope, own_users: Collection[str], now_ms: int
    ) -> None:
        self._source = source
        self._here = here
        self._own_users = own_users
        self._now_ms = now_ms
        lasting = [acl for acl in source.acls if not _stops_producers(acl)]
        self._rights = RightsComparison(replace(source, acls=lasting), here, scope)
        self._failing: dict[str, str] = {}
        """What each user would lack."""
        self._denials: dict[Acl, None] = {}
        self._needs_copy = False
        self._set_apart: list[str] = []
        self._with_passwords: list[str] = []
        self._without_logins: list[str] = []

    def users(self) -> list[str]:
        """Return all who may have rights at the source. `*` stands for those whom neither site names."""
        denied = _named_users([acl for acl in self._here.acls if acl.denies]) - self._here.users.keys()
        users = {*self._source.users, *_named_users(self._source.acls), *denied, ANY, ANONYMOUS}
        return sorted(users - {ANONYMOUS} if self._source.requires_login else users, key=lambda one: (one == ANY, one))

    def judge(self, user: str) -> None:
        """Compare the rights and logins of one user."""
        if not self._rights.is_concerned(user):
            return
        right = self._rights.lacked(user, is_admitted=user != ANONYMOUS or not self._here.requires_login)
        there = self._source.users.get(user)
        login = "" if there is None else self._lacked_login(there, self._here.users.get(user))
        if user in self._own_users or self._rights.is_administrator(user):
            self._set_apart += [user] if right or login else []
        elif right or login:
            self._failing[user] = ", and ".join(filter(None, [login, right and _right_text(right)]))
            self._needs_copy |= bool(login or (right and not right.denial))
            if right and right.denial:
                self._denials[right.denial] = None
        elif there is not None and there.passwords:
            self._with_passwords.append(user)
        elif user not in {ANY, ANONYMOUS} and not self._live_tokens(there):
            self._without_logins.append(user)

    def result(self, *, is_kafka: bool = False) -> pb.AccessComparison:
        """Return the verdict with its details, which are within the limits of a report."""
        passed = pb.ACCESS_VERDICT_UNKNOWN if is_kafka else pb.ACCESS_VERDICT_WORKS
        users = [_short(user) for user in list(self._failing)[:NAMED]]
        notes = [*self._failures(_KAFKA_REMEDY if is_kafka else _REMEDY), *([_KAFKA] if is_kafka else self._doubts())]
        room = (MAX_COMPARISON_CHARACTERS - sum(map(len, users))) // max(1, len(notes))
        return pb.AccessComparison(
            verdict=pb.ACCESS_VERDICT_FAILS if self._failing else passed,
            user_count=len(self._failing),
            users=users,
            notes=[_short(note, room) for note in notes],
        )

    def _live_tokens(self, user: UserDescription | None) -> set[str]:
        tokens = () if user is None else user.tokens
        return {one.token_id for one in tokens if one.expires_ms is None or one.expires_ms > self._now_ms}

    def _lacked_login(self, there: UserDescription, here: UserDescription | None) -> str:
        tokens, tokens_here = self._live_tokens(there), self._live_tokens(here)
        if here is None:
            return "does not exist here" if tokens or there.passwords else ""
        if missing := tokens - tokens_here:
            if missing != tokens:
                return f"lacks {len(missing)} of its {len(tokens)} tokens here, such as {min(missing)}"
            return "has other tokens here than at the source" if tokens_here else "has no token here"
        if mechanisms := set(there.passwords) - set(here.passwords):
            return f"has no password for {min(mechanisms)} here" if here.passwords else "has no password here"
        return ""

    def _failures(self, remedy: str) -> Iterator[str]:
        for user, text in list(self._failing.items())[:NAMED]:
            yield f"any other user {text}" if user == ANY else f"user {_short(user)} {text}"
        if len(self._failing) > NAMED:
            yield f"and {len(self._failing) - NAMED:,} more users"
        if self._needs_copy:
            yield remedy
        if self._denials:
            yield f"unless the denial is meant, remove it here: `{_removal(next(iter(self._denials)))}`"

    def _doubts(self) -> Iterator[str]:
        if self._set_apart:
            yield f"administrators and the mirror's users have other logins or rights here: {_some(self._set_apart)}"
        if self._with_passwords:
            yield f"these have a password at both sites, but passwords are not compared: {_some(self._with_passwords)}"
        if self._without_logins:
            yield (
                "logins by certificate or identity provider are not compared. These have the same rights here, and no "
                f"token or password at the source: {_some(self._without_logins)}"
            )


def not_known(why: str) -> pb.AccessComparison:
    """Return the result of a comparison that could not be made."""
    return pb.AccessComparison(verdict=pb.ACCESS_VERDICT_UNKNOWN, notes=[_short(why, NOTE_CHARACTERS)])


def _stops_producers(acl: Acl) -> bool:
    """Return whether it is the denial that begins a planned switch. The producers need their right here."""
    is_for_all_topics = acl.resource_type == "topic" and acl.resource_name == ANY and not acl.prefixed
    return acl.denies and acl.operation == "write" and is_for_all_topics and acl.host == ANY


def _named_users(acls: Sequence[Acl]) -> set[str]:
    return {acl.principal.removeprefix("User:") for acl in acls if acl.principal.startswith("User:")}


def _right_text(right: LackedRight) -> str:
    resource_type, _, name = right.sample
    resource = "the cluster" if resource_type == "cluster" else f"{resource_type.replace('_', ' ')} {_short(name)}"
    what = f"{right.operation.upper()} on {resource.replace(OTHER, ANY)}"
    return f"{'is denied' if right.denial else 'lacks'} {what} here" + (
        "" if right.host == ANY else f" from {right.host}"
    )


def _removal(acl: Acl) -> str:
    resource = f"{acl.resource_type.replace('_', '-')}:{acl.resource_name}{ANY * acl.prefixed}"
    options = f"--deny --{acl.operation.replace('_', '-')} "
    options += "cluster" if acl.resource_type == "cluster" else shell_word(resource)
    options += "" if acl.host == ANY else f" --host {shell_word(acl.host)}"
    return command_line("penstock acl remove", acl.principal, options=options)


def _some(users: Sequence[str]) -> str:
    return ", ".join(map(_short, users[:NAMED])) + (f" and {len(users) - NAMED:,} more" if users[NAMED:] else "")


def _short(text: str, characters: int = NAME_CHARACTERS) -> str:
    return text if len(text) <= characters else text[: characters - 3] + "..."
