"""The controller: fences nodes, elects leaders, places replicas. Also the client that reaches it from any node.

These modules do no IO: `core` decides about nodes and leaders, with `heartbeats`, `election` and `reassignments`.
`topics`, `placement` and `registrations` plan what users and nodes ask for. `voter_changes` decides who votes, and
`event_log` words the log messages. These do IO: `shell` runs the core and answers calls while this node is the Raft
leader, `voter_reconciler` changes the voters, `handover` passes the role to a healthier node, and `calls` carries calls
from any node to the current controller.
"""

from penstock.node.cluster.controller.calls import ControllerClient, controller_service
from penstock.node.cluster.controller.shell import Controller

__all__ = ["Controller", "ControllerClient", "controller_service"]
