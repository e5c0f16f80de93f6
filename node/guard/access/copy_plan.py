"""Works out how a source's users and ACLs change those of this cluster. Pure. ADR 116 has the reasons.

A copy changes only what has its origin, and the grants of a user whom it deletes. It "claims" what it adds, and what
exists here in the very same form, so that a later revocation arrives. It never adds again what was removed here.
`copy_limits` says what it may not do to administrators, and `copy_commands` puts the changes in a safe order.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from penstock.node.guard.access.copy_limits import Administrators, is_about_administrators, safe_acls
from penstock.node.guard.access.decisions import RequiredPermission
from penstock.node.guard.access.identity import is_made_with
from penstock.protocol.limits import MAX_ACLS, MAX_USER_ROLES, MAX_USER_TOKENS, MAX_USERS
from penstock.raft.metadata.access import (
    ANY,
    ANYONE,
    AccessControlImage,
    AclInfo,
    UserInfo,
    acl_item,
    items_of,
    password_item,
)
from penstock.raft.metadata.access_copies import (
    ACL,
    CREDENTIALS,
    PASSWORD,
    ROLE,
    TOKEN,
    USER,
    AccessItem,
    SourceProgress,
    cluster_id_of,
)

_REMOVED_HERE = {
    USER: "it was deleted here. Create a user of this name here, then give it a new token or password at the source",
    TOKEN: "it was revoked here. Make a new one at the source",
    PASSWORD: "it was removed here. Set a new one at the source",
    ROLE: "it was removed here. To get it back, give it to the user here",
    ACL: "it was removed here. To get it back, add it here",
}
_LOCKS_OUT = "it is gone at the source, but the mirror or an administrator here may need it. If not, remove it here"


class SourceAccess(NamedTuple):
    """A source's users and ACLs at one moment."""

    origin: str
    version: int
    """A metadata version of the source at which they were as they are now."""
    table: AccessControlImage
    """Its ACLs have the names of this cluster's resources."""
    administrators: Collection[str]


class LeftOut(NamedTuple):
    """Something that differs from the source after the copy. It holds nothing secret."""

    principal: str
    what: str
    reason: str


@dataclass(slots=True)
class AccessPlan:
    """The changes that a copy makes. What is added is claimed too."""

    added: set[AccessItem] = field(default_factory=set)
    removed: set[AccessItem] = field(default_factory=set)
    claimed: set[AccessItem] = field(default_factory=set)
    released: set[AccessItem] = field(default_factory=set)
    left_out: set[LeftOut] = field(default_factory=set)


def plan_copy(
    table: AccessControlImage, own_origin: str, source: SourceAccess, administrators: Administrators, now_ms: int
) -> AccessPlan:
    """Return the changes that bring the copies in `table` in step with the source."""
    return _Planner(table, own_origin, source, administrators, now_ms).plan()


def item_text(item: AccessItem) -> str:
    """Return the words for an item, without anything secret."""
    if item.kind == ACL:
        acl = AclInfo(*item.acl)
        need = RequiredPermission(acl.operation, acl.resource_type, acl.resource_name + ANY * acl.prefixed)
        host = "" if acl.host == ANY else f" from {acl.host!r}"
        return f"the ACL that {'denies' if acl.denies else 'allows'} {acl.principal!r} to {need}{host}"
    part = {TOKEN: f"token {item.name!r} of ", PASSWORD: "the password of ", ROLE: f"role {item.name!r} of "}
    return f"{part.get(item.kind, '')}user {item.user!r}"


class _Planner:
    """The making of one plan."""

    def __init__(
        self,
        table: AccessControlImage,
        own_origin: str,
        source: SourceAccess,
        administrators: Administrators,
        now_ms: int,
    ) -> None:
        self._table, self._copies, self._own_origin = table, table.copies, own_origin
        self._source, self._administrators, self._now_ms = source, administrators, now_ms
        self._completed = table.copies.sources.get(source.origin, SourceProgress()).completed
        self._plan = AccessPlan()
        self._wanted = set[AccessItem]()
        self._users_left = MAX_USERS - len(table.users)

    def plan(self) -> AccessPlan:
        theirs = self._source.table.users
        for name in self._table.users.keys() - theirs.keys():
            self._merge_user(self._table.users[name], None)
        for name in sorted(theirs):
            self._wanted.update(items_of(theirs[name]))
            if name in self._table.users or self._create(name):
                self._merge_user(self._table.users.get(name) or UserInfo(name), theirs[name])
        self._merge_acls()
        for item, removal in self._copies.removed.items():  # a note lasts for as long as a source has the item
            if (item in self._wanted) != (self._source.origin in removal.origins):
                (self._plan.claimed if item in self._wanted else self._plan.released).add(item)
        return self._plan

    def _leave_out(self, item: AccessItem, reason: str) -> None:
        principal = AclInfo(*item.acl).principal if item.kind == ACL else f"User:{item.user}"
        self._plan.left_out.add(LeftOut(principal, item_text(item), reason))

    def _add(self, item: AccessItem, objection: str | None) -> bool:
        """Add an item, unless there is an objection or it was removed here. Return whether it is added."""
        is_own = self._own_origin in self._source.table.copies.origins.get(item, ())
        if item in self._copies.removed or is_own:  # the source may still have a copy of what was made here
            objection = _REMOVED_HERE[item.kind]
        if objection:
            self._leave_out(item, objection)
        else:
            self._plan.added.add(item)
        return not objection

    def _claim(self, item: AccessItem, *, may_adopt: bool) -> None:
        """Claim an item that both clusters have. If it was made here, that needs `may_adopt`."""
        origins = self._copies.origins.get(item, ())
        if self._source.origin not in origins and (origins or may_adopt):
            self._plan.claimed.add(item)

    def _is_revoked(self, item: AccessItem) -> bool:
        """Whether the source has removed its copy of an item that came from here, or from an earlier cluster here."""
        removal = self._source.table.copies.removed.get(item)
        if removal is None or item.kind in CREDENTIALS:
            return removal is not None
        came_from_here = cluster_id_of(self._own_origin) in map(cluster_id_of, removal.origins)
        return came_from_here and removal.version > self._completed  # only once, since it may be made here again

    def _dropped(self, items: Iterable[AccessItem]) -> set[AccessItem]:
        """Take items that the source lacks, and return those to remove. Release those that another source has."""
        dropped, origin = set[AccessItem](), self._source.origin
        for item in items:
            origins = self._copies.origins.get(item, ())
            if origin not in origins and not self._is_revoked(item):
                continue
            if item.kind in CREDENTIALS or origins in ((), (origin,)):
                dropped.add(item)
            elif origin in origins:
                self._plan.released.add(item)
        return dropped

    # ---- users

    def _create(self, name: str) -> bool:
        objection = None if self._users_left > 0 else f"this cluster has {MAX_USERS} users, which is the limit"
        is_created = self._add(AccessItem(USER, name), objection)
        self._users_left -= is_created
        return is_created

    def _merge_user(self, ours: UserInfo, theirs: UserInfo | None) -> None:
        here, there = set(items_of(ours)), set(items_of(theirs) if theirs else ())
        user, is_administrator = AccessItem(USER, ours.name), self._administrators.has(ours.name)
        gone = self._dropped(here - there)
        if user in gone and self._is_revoked(user) and not is_administrator:
            gone = set(here)
        gone |= _tokens_ending_with(ours, gone) - there
        if theirs is not None:
            self._claim_shared(ours, here, there)
            self._add_credentials(ours, theirs, here - gone)
            self._add_roles(ours, theirs, here - gone)
            if ours.name in self._source.administrators and not is_administrator:
                reason = "nobody becomes an administrator by a copy. If that is meant, make the user one here"
                self._plan.left_out.add(LeftOut(f"User:{ours.name}", f"the power of {item_text(user)}", reason))
        for item in self._needed(ours, theirs, gone) if gone else ():
            self._leave_out(item, _LOCKS_OUT)
            gone.remove(item)
        if user in gone and gone != here:
            self._leave_out(user, "it is gone at the source, but has tokens, a password or roles that stay here")
            gone.remove(user)
        self._plan.removed |= gone
        self._users_left += user in gone

    def _claim_shared(self, ours: UserInfo, here: set[AccessItem], there: set[AccessItem]) -> None:
        """An administrator keeps as its own all that was made here, except credentials beside one only it has."""
        is_administrator = self._administrators.has(ours.name)
        own = [item for item in here - there if item not in self._copies.origins]
        has_own_login = any(item.kind in CREDENTIALS for item in own)
        shares_login = any(item.kind in CREDENTIALS for item in here & there)
        for item in here & there - self._plan.added:
            if item.kind == USER:
                came_from_here = self._own_origin in self._source.table.copies.origins.get(item, ())
                self._claim(item, may_adopt=not is_administrator and (came_from_here or (shares_login and not own)))
            else:
                self._claim(item, may_adopt=not is_administrator or (item.kind in CREDENTIALS and has_own_login))

    def _add_credentials(self, ours: UserInfo, theirs: UserInfo, kept: set[AccessItem]) -> None:
        too_strong = None
        if self._administrators.has(ours.name) and ours.name not in self._source.administrators:
            too_strong = "the user is an administrator here, and not at the source"
        left = MAX_USER_TOKENS - sum(item.kind == TOKEN for item in kept)
        for token_id in sorted(theirs.tokens.keys() - ours.tokens.keys()):
            taken = "another user here has a token with this id" if token_id in self._table.token_users else None
            full = None if left > 0 else f"the user has {MAX_USER_TOKENS} tokens here, which is the limit"
            left -= self._add(AccessItem(TOKEN, ours.name, token_id), too_strong or taken or full)
        passwords = {password_item(ours.name, one) for one in theirs.scram.values()}
        has_other = any(item.kind == PASSWORD for item in kept - passwords)
        for item in passwords - kept:
            self._add(item, too_strong or ("the user has another password here, which stays" if has_other else None))

    def _add_roles(self, ours: UserInfo, theirs: UserInfo, kept: set[AccessItem]) -> None:
        left = MAX_USER_ROLES - sum(item.kind == ROLE for item in kept)
        for role in sorted(set(theirs.roles) - set(ours.roles)):
            objection = None if left > 0 else f"the user has {MAX_USER_ROLES} roles here, which is the limit"
            if self._administrators.is_given_by(role):
                objection = "the role would make an administrator here. If that is meant, give it to the user here"
            elif self._administrators.need_acls(ours.name):
                objection = "the user is an administrator here by an ACL, and a role's denials could stop it"
            left -= self._add(AccessItem(ROLE, ours.name, role), objection)

    def _needed(self, ours: UserInfo, theirs: UserInfo | None, gone: set[AccessItem]) -> set[AccessItem]:
        """Return those of a user's items whose removal could lock an administrator out, or make one."""
        name, administrators = ours.name, self._administrators
        roles = {item for item in gone if item.kind == ROLE}
        if not administrators.has(name):
            return {item for item in roles if administrators.would_be_one_without(name, item.name)}
        mirror = administrators.mirror if administrators.mirror and administrators.mirror.user == name else None
        needed = {
            item
            for item in roles
            if administrators.need_acls(name) and (mirror or administrators.is_given_by(item.name))
        }
        needed |= gone & {AccessItem(USER, name)}
        credentials = {item for item in gone if item.kind in CREDENTIALS}
        if mirror is not None:
            in_use = AccessItem(TOKEN, name, mirror.token_id)
            needed |= {item for item in credentials if item == in_use or (item.kind == PASSWORD and mirror.credential)}
        kept = self._logins(ours) - gone
        if not kept and not (theirs and self._logins(theirs) & self._plan.added):
            needed |= credentials & self._logins(ours)
        if all(item in self._copies.origins for item in kept):  # copies do not replace its last own credential
            needed |= {item for item in credentials if item not in self._copies.origins}
        if any(item.kind == PASSWORD for item in needed):
            self._keep_password(ours, theirs)
        return needed

    def _keep_password(self, ours: UserInfo, theirs: UserInfo | None) -> None:
        for item in self._plan.added.intersection(items_of(replace(theirs, tokens={})) if theirs else ()):
            if item.kind == PASSWORD:
                self._plan.added.remove(item)
                self._leave_out(item, f"user {ours.name!r} needs the password that it has here")

    def _logins(self, user: UserInfo) -> set[AccessItem]:
        """Return the credentials with which a user can log in now."""
        tokens = {key: one for key, one in user.tokens.items() if not 0 < one.expires_ms <= self._now_ms}
        return {item for item in items_of(replace(user, tokens=tokens)) if item.kind in CREDENTIALS}

    # ---- ACLs

    def _merge_acls(self) -> None:
        acls, left_out = safe_acls(self._source.table.acls, self._source.table.users, self._administrators)
        here = self._table.acls
        self._wanted.update(map(acl_item, acls))
        for acl in left_out.keys() - here:
            self._leave_out(acl_item(acl), left_out[acl])
        for acl in acls & here:
            self._claim(acl_item(acl), may_adopt=not self._must_stay(acl))
        for item in self._dropped(map(acl_item, here - acls)):
            if item not in self._copies.origins and self._must_stay(AclInfo(*item.acl)):
                self._leave_out(item, _LOCKS_OUT)
            else:
                self._plan.removed.add(item)
        self._end_grants(here - acls)
        self._add_acls(acls - here)

    def _end_grants(self, acls: Iterable[AclInfo]) -> None:
        """What was allowed here to a user whom the copy deletes must not go to the next user of that name."""
        deleted = {f"User:{item.user}": item.user for item in self._plan.removed if item.kind == USER}
        for acl in acls:
            is_ended = acl.principal in deleted and acl.is_grant_to(deleted[acl.principal])
            if is_ended and acl_item(acl) not in self._copies.origins:
                self._plan.removed.add(acl_item(acl))

    def _must_stay(self, acl: AclInfo) -> bool:
        """Whether an ACL that was made here is one that no mirror may remove."""
        is_needed = not acl.denies and acl.principal != ANYONE and self._administrators.are_concerned_by(acl)
        return is_needed or is_about_administrators(acl)

    def _add_acls(self, acls: set[AclInfo]) -> None:
        """Denials come first, so that no ACL is added without those that limit it."""
        left = MAX_ACLS - len(self._table.acls) + sum(item.kind == ACL for item in self._plan.removed)
        for acl in sorted(acls, key=lambda one: (not one.denies, one)):
            full = None if left > 0 else f"this cluster has {MAX_ACLS} ACLs, which is the limit"
            left -= self._add(acl_item(acl), full)


def _tokens_ending_with(user: UserInfo, gone: set[AccessItem]) -> set[AccessItem]:
    """Return the tokens that a user has made with a password that is removed."""
    ended = [one for one in user.scram.values() if gone and password_item(user.name, one) in gone]
    return {AccessItem(TOKEN, user.name, key) for key in user.tokens if any(is_made_with(key, one) for one in ended)}
