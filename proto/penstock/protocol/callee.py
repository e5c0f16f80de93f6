"""The gRPC metadata that names the cluster and node that a call is for: docs/protocol.md, "Whom a call is for"."""

CLUSTER_ID_KEY = "penstock-cluster-id-bin"
"""The key of the cluster id, whose value is in UTF-8."""
CLUSTER_UUID_KEY = "penstock-cluster-uuid"
NODE_ID_KEY = "penstock-node-id"
FORWARD_KEY = "penstock-forward"
"""Sent together with NODE_ID_KEY, it allows another node to forward the call to that one."""
ASKING = "unknown"
"""Sent in place of the UUID to ask for it. A unary call's trailers then name the cluster, with the same keys."""

WENT_BACK = "went_back"
"""A key in the metadata of METADATA_BEHIND: no node has the version any more that the caller has seen."""
WRONG_CALLEE = "wrong_addressee"
"""A key in the metadata of the NOT_SERVING with which a call is refused. It has one of the next two values.

The protocol says "addressee" for the callee.
"""
OTHER_CLUSTER = "cluster"
OTHER_NODE = "node"
SUCCESSOR = "successor"
"""A key with the new UUID, sent with OTHER_CLUSTER if this node's cluster is a forced recovery of the caller's."""
SHOWN_CHARACTERS = 255
"""At most this many characters of a name are shown in a message."""


def other_cluster(cluster_id: str, cluster_uuid: str) -> str:
    """Say that a node is not of this cluster. The text does not name the node's own: the caller may be anybody."""
    known = f" ({cluster_uuid[:SHOWN_CHARACTERS]!r})" if cluster_uuid else ""
    return f"this node is not of cluster {cluster_id[:SHOWN_CHARACTERS]!r}{known}, which the client has used so far"
