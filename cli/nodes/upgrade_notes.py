"""What `cluster restart-check` says about the upgrade of an older node to this version."""

from collections.abc import Collection

from penstock import __version__
from penstock.backup.plans.acl_text import ANONYMOUS, ANYONE, acl_text
from penstock.client import Acl, Admin
from penstock.client.admin.descriptions import BrokerDescription
from penstock.client.admin.wildcards import wildcard_admits_all
from penstock.protocol.versions import FULL_STOP, OLDEST_VERSION, NodeVersion

PROXY = "User:proxy"
HEADING = f"if it restarts with version {__version__}:"


async def upgrade_notes(admin: Admin, node_or_machine: int | str) -> list[str]:
    """Return what an upgrade of a node or a machine would stop. It is empty if that has this version's rules."""
    brokers = await admin.list_brokers()
    if not any(wildcard_admits_all(one) for one in brokers if node_or_machine in {one.node_id, one.machine}):
        return []
    return [
        *beside_too_old(brokers),
        *await _lost_rights(admin),
        "beyond loopback it needs logins; `penstockd start --config FILE --dry-run` of that version checks its file",
    ]


def beside_too_old(brokers: Collection[BrokerDescription]) -> list[str]:
    """Return why this version would not serve in a cluster, if that is so. Nodes that are down count too."""
    old = [one for one in brokers if NodeVersion.of(one.version).is_before(OLDEST_VERSION)]
    if not old:
        return []
    way = "upgrade those first, or remove them" if all(one.fenced for one in old) else FULL_STOP
    return [f"it may not serve, since nodes {[one.node_id for one in old]} are older than {OLDEST_VERSION}: {way}"]


async def _lost_rights(admin: Admin) -> list[str]:
    identity = await admin.identity()
    if not identity.access_control or identity.require_login:
        return []
    acls = await admin.list_acls()
    callers = {ANONYMOUS: "callers without a login"}
    if any(acl.principal == PROXY and not acl.denies for acl in acls):
        callers[PROXY] = "callers with only the proxy's certificate"
    return [
        f"{who} lose the ACL that {acl_text(acl)}; if they need it, add it for {principal}"
        for principal, who in callers.items()
        for acl in only_by_wildcard(acls, principal)
    ]


def only_by_wildcard(acls: Collection[Acl], principal: str) -> list[Acl]:
    """Return the ACLs for `User:*` that allow something which no other ACL allows or denies to this principal."""
    deciding = [acl for acl in acls if acl.principal == principal or (acl.principal == ANYONE and acl.denies)]
    wildcards = (acl for acl in acls if acl.principal == ANYONE and not acl.denies)
    return [acl for acl in wildcards if not any(_covers(other, acl) for other in deciding)]


def _covers(wide: Acl, narrow: Acl) -> bool:
    """Return whether `wide` applies wherever `narrow` does."""
    if wide.prefixed:
        has_name = narrow.resource_name.startswith(wide.resource_name)
    else:
        has_name = wide.resource_name == "*" or (not narrow.prefixed and wide.resource_name == narrow.resource_name)
    return (
        has_name
        and wide.resource_type == narrow.resource_type
        and wide.operation in {narrow.operation, "all"}
        and wide.host in {narrow.host, "*"}
    )
