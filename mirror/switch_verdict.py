"""Judges whether the users of a mirror's source could go on at its target, which is "here", and words that. Pure.

Each site has administrators of its own, and the mirror has users of its own. They are named, and fail no switch.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from penstock.backup.plans.acl_text import acl_command_line
from penstock.client.admin.access import Acl, UserDescription
from penstock.mirror.rights import ANY, OTHER, LackedRight, MirrorScope, RightsComparison, SiteAccess
from penstock.protocol.limits import MAX_COMPARISON_CHARACTERS
from penstock.protocol.printable import command_line
from penstock.protocol.wording import some
from penstock.v1 import mirror_service_pb2 as pb

NAMED = 10
"""A result names so many users, and counts the rest."""
NAME_CHARACTERS = 80
NOTE_CHARACTERS = 400
ANONYMOUS = "ANONYMOUS"
_ADD_USERS = "to keep users, tokens and ACLs in step, add --users: `penstock mirror run --users`"
_REMEDIES = {
    False: _ADD_USERS,
    True: "the output of `penstock mirror run` says what it leaves out, and what to do about it",
    None: f"{_ADD_USERS}. If the mirror has it, its output says what it leaves out",
}
"""By `MirrorScope.follows_users`."""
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
        self._scope = scope
        self._own_users = own_users
        self._now_ms = now_ms
        lasting = [acl for acl in source.acls if not _stops_producers(acl)]
        self._rights = RightsComparison(replace(source, acls=lasting), here, scope)
        self._failing: dict[str, str] = {}
        """What each user would lack, or has kept against the source's will."""
        self._denials: dict[Acl, None] = {}
        self._needs_copy = False
        self._set_apart: list[str] = []
        self._own_passwords: list[str] = []
        self._old_passwords: list[str] = []
        """Users whose password is a copy that no mirror keeps in step."""
        self._only_here: list[str] = []
        self._gains: list[str] = []
        self._without_logins: list[str] = []
        denied = _named_users([acl for acl in here.acls if acl.denies]) - here.users.keys()
        self._of_source = {*source.users, *_named_users(source.acls), *denied, ANY, ANONYMOUS}
        """All who may have rights at the source."""
        if source.requires_login:
            self._of_source.remove(ANONYMOUS)

    def users(self) -> list[str]:
        """Return all who may have rights at either site. `*` stands for those whom neither site names."""
        users = self._of_source | ({*self._here.users, *_named_users(self._here.acls)} - {ANONYMOUS})
        return sorted(users, key=lambda one: (one == ANY, one))

    def judge(self, user: str) -> None:
        """Compare the rights and logins of one user, in both directions."""
        there, here = self._source.users.get(user), self._here.users.get(user)
        is_concerned = user in self._of_source and self._rights.is_concerned(user)
        has_joined = user != ANONYMOUS or not self._here.requires_login
        right = self._rights.lacked(user, has_joined=has_joined) if is_concerned else None
        login = self._lacked_login(there, here) if there and is_concerned else ""
        revoked = self._revoked_copy(there or UserDescription(user, False, (), (), ()), here) if here else ""  # noqa: FBT003
        doubt = self._password_doubt(there, here) if there and here and is_concerned else None
        if user in self._own_users or self._rights.is_administrator(user):
            self._set_apart += [user] if right or login or revoked or doubt is not None else []
        elif right or login or revoked:
            self._fail(user, right, [login, revoked])
        elif self._rights.is_administrator_here(user):
            self._set_apart += [user] if is_concerned else []
        else:
            if doubt is not None:
                doubt.append(user)
            self._note(user, is_concerned=is_concerned)

    def _fail(self, user: str, right: LackedRight | None, logins: Sequence[str]) -> None:
        self._failing[user] = ", and ".join(filter(None, [*logins, right and _right_text(right)]))
        self._needs_copy |= bool(any(logins) or (right and not right.denial))
        if right and right.denial:
            self._denials[right.denial] = None

    def _note(self, user: str, *, is_concerned: bool) -> None:
        """Note the differences that fail no switch."""
        if not self._can_log_in(self._source.users.get(user)):
            if self._can_log_in(self._here.users.get(user)):
                self._only_here.append(user)
            elif is_concerned and user not in {ANY, ANONYMOUS}:
                self._without_logins.append(user)
        if gain := self._rights.gained(user):
            self._gains.append(f"{user} ({gain[0].upper()} on {gain[1].name_here.replace(OTHER, ANY)})")

    def result(self, *, is_kafka: bool = False) -> pb.AccessComparison:
        """Return the verdict with its details, which are within the limits of a report."""
        is_in_doubt = is_kafka or self._own_passwords or self._old_passwords
        passed = pb.ACCESS_VERDICT_UNKNOWN if is_in_doubt else pb.ACCESS_VERDICT_WORKS
        users = [_short(user) for user in list(self._failing)[:NAMED]]
        remedy = _KAFKA_REMEDY if is_kafka else _REMEDIES[self._scope.follows_users]
        notes = [*self._failures(remedy), *([_KAFKA] if is_kafka else [*self._password_notes(), *self._doubts()])]
        most_characters = (MAX_COMPARISON_CHARACTERS - sum(map(len, users))) // max(1, len(notes))
        return pb.AccessComparison(
            verdict=pb.ACCESS_VERDICT_FAILS if self._failing else passed,
            user_count=len(self._failing),
            users=users,
            notes=[_short(note, most_characters) for note in notes],
        )

    def _live_tokens(self, user: UserDescription | None) -> set[str]:
        tokens = () if user is None else user.tokens
        return {one.token_id for one in tokens if one.expires_ms is None or one.expires_ms > self._now_ms}

    def _can_log_in(self, user: UserDescription | None) -> bool:
        return user is not None and bool(user.passwords or self._live_tokens(user))

    def _revoked_copy(self, there: UserDescription, here: UserDescription) -> str:
        """Return the words for a copy that outlives its original. Only tokens and users tell their source."""
        origin = self._scope.origin
        copies = {one.token_id for one in here.tokens if origin in one.copied_from} & self._live_tokens(here)
        kept = [f"token {one}" for one in sorted(copies - {one.token_id for one in there.tokens})]
        origins = {*here.copied_from, *(origin for one in here.tokens for origin in one.copied_from)}
        if origin and origins <= {origin}:
            kept += ["a password"] if here.has_copied_password and not there.passwords else []
            kept += [f"role {_short(role)}" for role in here.copied_roles if role not in there.roles]
        return f"still has {kept[0]} here, which the source no longer has" if kept else ""

    def _password_doubt(self, there: UserDescription, here: UserDescription) -> list[str] | None:
        """Return the list in which the user belongs, if its password here may be another than at the source."""
        if not (there.passwords and here.passwords):
            return None
        if not here.has_copied_password:
            return self._own_passwords
        return self._old_passwords if self._scope.follows_users is False else None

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
            removal = acl_command_line("remove", next(iter(self._denials)))
            yield f"unless the denial is meant, remove it here: `{removal}`"

    def _password_notes(self) -> Iterator[str]:
        if self._own_passwords:
            yield f"these have a password that was set here, and may not be the source's: {_few(self._own_passwords)}"
            removal = command_line("penstock user alter", self._own_passwords[0], options="--no-password")
            yield f"remove each here, and a mirror with --users brings the source's: `{removal}`"
        if self._old_passwords:
            yield f"these have a copied password, which the source may have changed since: {_few(self._old_passwords)}"
        if (self._own_passwords or self._old_passwords) and self._scope.follows_users is False and not self._needs_copy:
            yield _ADD_USERS

    def _doubts(self) -> Iterator[str]:
        if self._set_apart:
            yield f"administrators and the mirror's users have other logins or rights here: {_few(self._set_apart)}"
        if self._only_here:
            yield f"these have a token or password here, and none at the source: {_few(self._only_here)}"
        if self._gains:
            yield f"these may do more to mirrored topics here than at the source: {_few(self._gains)}"
        if self._without_logins:
            yield (
                "these have rights, but no token or password at either site. They were deleted, or log in by "
                f"certificate or identity provider, which is not compared: {_few(self._without_logins)}"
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


def _few(users: Sequence[str]) -> str:
    return some([*map(_short, users)], NAMED, commas=True)


def _short(text: str, characters: int = NAME_CHARACTERS) -> str:
    return text if len(text) <= characters else text[: characters - 3] + "..."
