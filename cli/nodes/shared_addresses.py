"""For `penstock cluster health`: reports nodes that advertise the same address. Pure.

That is intended behind a load balancer, so it gives a note and not a warning.
"""

from collections.abc import Iterable, Iterator

from penstock.client import BrokerDescription
from penstock.protocol.address import address_text

_OF_GRPC = (
    "Publish, Subscribe, queues and administration work there; Python's producers and consumers need an address for "
    "each node"
)
_OF_KAFKA = "Kafka's clients cannot work there, because they need an address for each node"


def shared_address_notes(brokers: Iterable[BrokerDescription]) -> Iterator[str]:
    """Yield a sentence for each address that several serving nodes advertise."""
    owners: dict[tuple[str, str], set[int]] = {}
    for broker in (one for one in brokers if not one.fenced):
        named = [(listener.address, listener.kafka_address) for listener in broker.listeners]
        for grpc, kafka in ((address_text(broker.host, broker.port), broker.kafka_address), *named):
            owners.setdefault((grpc, _OF_GRPC), set()).add(broker.node_id)
            owners.setdefault((kafka, _OF_KAFKA), set()).add(broker.node_id)
    for (address, effect), node_ids in owners.items():
        if address and len(node_ids) > 1:
            yield f"brokers {sorted(node_ids)} share the address {address}. {effect}"
