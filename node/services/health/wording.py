"""Makes the messages of health problems, in the words of their rows in `health_advice.CONDITIONS`. Pure."""

from collections.abc import Mapping

from penstock.protocol.health_advice import worded
from penstock.v1.cluster_service_pb2 import HealthProblem


def cluster_problem(reason: str, metadata: Mapping[str, str] | None = None, /, **facts: object) -> HealthProblem:
    """Return a problem or warning. `facts` are the values that its row names."""
    message, details = worded(reason, **facts)
    return HealthProblem(reason=reason, message=message, metadata=metadata, details=details)


def node_problem(reason: str, node_id: int, **facts: object) -> HealthProblem:
    """Return a problem or warning about one node."""
    return cluster_problem(reason, {"node_id": str(node_id)}, node_id=node_id, **facts)
