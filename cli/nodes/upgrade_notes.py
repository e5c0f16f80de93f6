"""What `cluster restart-check` says about the upgrade of an older node to this version."""

from collections.abc import Collection

from penstock import __version__
from penstock.client.admin.descriptions import BrokerDescription
from penstock.protocol.versions import FULL_STOP, OLDEST_VERSION, NodeVersion

HEADING = f"if it restarts with version {__version__}:"


def upgrade_notes(brokers: Collection[BrokerDescription], node_or_machine: int | str) -> list[str]:
    """Return why this version would not serve on a node or a machine, if that is so. Nodes that are down count too."""
    asked = (one for one in brokers if node_or_machine in {one.node_id, one.machine})
    if not any(NodeVersion.of(one.version).is_before(__version__) for one in asked):
        return []
    old = [one for one in brokers if NodeVersion.of(one.version).is_before(OLDEST_VERSION)]
    if not old:
        return []
    way = "upgrade those first, or remove them" if all(one.fenced for one in old) else FULL_STOP
    return [f"it may not serve, since nodes {[one.node_id for one in old]} are older than {OLDEST_VERSION}: {way}"]
