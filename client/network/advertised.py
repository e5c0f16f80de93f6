"""Diagnoses why a broker does not answer at its advertised address: it is down, or the address is wrong.

Clients get the addresses of all leaders from the cluster. Behind NAT, a tunnel or in a container, such an address may
be unreachable for them. But the address is blamed only if it has never answered, while a working cluster says that the
node is up.
"""

from collections.abc import Callable
from typing import NamedTuple

from penstock.client.errors import InvalidRequestError, UnavailableError
from penstock.protocol.address import address_text
from penstock.protocol.reasons import Reason

SAY_AFTER_S = 2.0
"""A warning is logged when an address has not been reached for this long. A broker that restarts may be faster."""
PATIENCE = 5
"""If other nodes' addresses work, an address is blamed in the log only after this many times SAY_AFTER_S. More likely
its node has just died, and a cluster that has lost its controller needs some seconds to notice."""

SHARED_ADDRESS = (
    "several nodes advertise %s, but this client must reach each node by itself: "
    "`penstock broker list` shows which nodes need an advertise.client of their own"
)
type NodeAddressOf = Callable[[int, str, int | str], str]
"""Returns where a client calls a node, from the node's id and the host and port that it advertises."""


def as_advertised(node_id: int, host: str, port: int | str) -> str:
    """Return the address that a node advertises."""
    del node_id
    return address_text(host, port)


class AdvertisedBroker(NamedTuple):
    """The node that advertises an address, as the metadata describes it."""

    node_id: int
    is_fenced: bool
    has_controller: bool
    """Whether the cluster has a controller. Without one, a node that is down is not fenced."""


def outage(address: str, node: AdvertisedBroker, *, was_reached: bool, others_answer: bool) -> UnavailableError | None:
    """Make the error for a node that is down. Return None if nothing shows that, so the address may be the cause."""
    if was_reached or node.is_fenced:
        state = "is down"
    elif not others_answer:
        state = "is probably down, and no other node is connected"
    elif not node.has_controller:
        state = "is probably down, and the cluster has no controller"
    else:
        return None
    text = f"cannot connect to {address}: node {node.node_id} {state}; `penstock cluster health` says more"
    return UnavailableError(Reason.NOT_SERVING, text, {"address": address, "node_id": str(node.node_id)})


def unreachable(
    address: str, node_id: int, mapped: str | None, why: str, only_reached: str | None = None
) -> UnavailableError:
    """Make an error that says what to change. `mapped` is what address_map replaces the address with.

    `only_reached` is the address by which the client reached the cluster, if no address of a node works.
    """
    if mapped is None:
        text = (
            f"cannot connect to {address}, which node {node_id} advertises: {why}. If the node is running, set "
            f"advertise.client there to an address that this machine can reach, or map the address: "
            f"address_map={{'{address}': 'HOST:PORT'}}, or --address-map {address}=HOST:PORT"
        )
    else:
        text = (
            f"cannot connect to {mapped}, which address_map gives for {address} of node {node_id}: {why}. "
            "If the node is running, correct address_map (--address-map)"
        )
    if only_reached is not None:
        text += f". This client reaches only {only_reached}; producers and consumers need each node"
    return UnavailableError(Reason.NOT_SERVING, text, {"address": address, "node_id": str(node_id)})


def leads_elsewhere(address: str, refusal: str) -> str:
    """Say that a node's address keeps leading to another node, which has answered with `refusal`."""
    return (
        f"{address} keeps leading to another node than the one that advertises it ({refusal}). This client must reach "
        "each node by itself, and not through a load balancer: correct the name, the proxy or advertise.client"
    )


def only_one_address(address: str, nodes: int) -> InvalidRequestError:
    """Make the error of a client that needs each node, in a cluster whose nodes all advertise the same address."""
    text = (
        f"all {nodes} nodes advertise {address}, as behind a load balancer, but this client must reach each node "
        "by itself. Connect to a listener at which each node advertises an address of its own (advertise.client). "
        "One address is enough for Publish, Subscribe, workers of queues and administration"
    )
    return InvalidRequestError(Reason.UNSUPPORTED, text, {"address": address})
