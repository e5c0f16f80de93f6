"""This node's session with the controller: registration, heartbeats, and whether the node may serve."""

from penstock.node.cluster.session.shell import BrokerLifecycleManager, registration

__all__ = ["BrokerLifecycleManager", "registration"]
