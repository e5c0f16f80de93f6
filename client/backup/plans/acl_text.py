"""Names an ACL in reports, and says when it opens something to callers without a login. Pure."""

from collections.abc import Iterable

from penstock.client.admin.access import Acl, Identity

ANYONE, ANONYMOUS = "User:*", "User:ANONYMOUS"


def acl_text(acl: Acl) -> str:
    """Return a phrase such as "allows 'User:alice' READ on topic 'orders'"."""
    resource = f"{acl.resource_type} {acl.resource_name + '*' * acl.prefixed!r}"
    host = "" if acl.host == "*" else f" from {acl.host!r}"
    return f"{'denies' if acl.denies else 'allows'} {acl.principal!r} {acl.operation.upper()} on {resource}{host}"


def kept_note(denial: Acl) -> str:
    """Return the sentence about a denial that a topic gets from the topic that it is made from."""
    return f"as for its source, an ACL {acl_text(denial)}. If that is not wanted, use `penstock acl remove`"


def wildcard_warning(added: Iterable[Acl], present: Iterable[Acl], node: Identity) -> str | None:
    """Return a warning if an `added` ACL for `User:*` admits callers without a login, and none for them decides it."""
    added = list(added)
    decided = {_place(acl) for acl in (*added, *present) if acl.principal == ANONYMOUS}
    opening = [
        acl
        for acl in added
        if acl.principal == ANYONE and not acl.denies and not {_place(acl), _place(acl, "all")} & decided
    ]
    if not opening or node.require_login or not node.access_control:
        return None
    more = f", and {len(opening) - 1} more do the like" * (len(opening) > 1)
    return (
        f"callers without a login count as {ANYONE!r}, and an ACL {acl_text(opening[0])}{more}. To keep them out, set "
        "security.require_login = true on each node"
    )


def _place(acl: Acl, operation: str = "") -> tuple[object, ...]:
    return operation or acl.operation, acl.resource_type, acl.resource_name, acl.prefixed
