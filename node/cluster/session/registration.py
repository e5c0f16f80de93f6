"""The content of a node's registration."""

from collections.abc import Callable
from typing import Protocol

from penstock import __version__
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.network.open_listeners import open_listeners
from penstock.node.settings.config import Endpoint, NodeConfig
from penstock.protocol.versions import NodeVersion
from penstock.raft.metadata.command import SUPPORTED_LEVEL
from penstock.storage import StoreIdentity
from penstock.v1 import common_pb2 as common

DURABILITIES = {
    "commit": common.DURABILITY_COMMIT,
    "interval": common.DURABILITY_INTERVAL,
    "os": common.DURABILITY_OS,
}
"""v1.Durability by its name in the configuration file."""


class Journal(Protocol):
    """This node's Raft journal, as a registration describes it; RaftNode implements this."""

    @property
    def journal_id(self) -> bytes:
        """Drawn when the journal was formatted."""
        ...

    @property
    def may_vote(self) -> bool:
        """Whether the node is a founding voter or was admitted later."""
        ...


def registration(
    config: NodeConfig,
    identity: StoreIdentity,
    start_ids: tuple[bytes, ...],
    journal: Journal,
    *,
    clean: bool,
    commit: str = "",
) -> pb.Registration:
    """Return the registration of a node.

    `start_ids`: all since the last answered registration, including that one; the current one comes last (rule 27).
    `clean`: all appends were durable at the end of each of these starts (rule 9; always true with durability "commit").
    """
    return pb.Registration(
        node_id=config.node_id,
        cluster_id=identity.cluster_id,
        store_id=identity.store_id,
        start_ids=start_ids,
        client_address=_address(config.client_advertise),
        peer_address=_address(config.peer_advertise),
        rack=config.rack,
        durability=DURABILITIES[config.durability],
        version=NodeVersion(__version__, commit).registered(),
        supported_level=SUPPORTED_LEVEL,
        journal_id=journal.journal_id,
        may_vote=journal.may_vote,
        clean=clean,
        kafka_address=None if config.kafka_advertise is None else _address(config.kafka_advertise),
        open_listeners=open_listeners(config),
    )


def _address(endpoint: Endpoint) -> pb.NodeAddress:
    return pb.NodeAddress(host=endpoint.host, port=endpoint.port)


RegistrationSource = Callable[[], pb.Registration]
"""Returns the current registration; the start ids change over time."""
