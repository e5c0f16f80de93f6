"""Asks a node by gRPC whether it serves, without the package for health checks."""

import grpc

_HEALTH = "/grpc.health.v1.Health/Check"
_SERVING = b"\x08\x01"
"""HealthCheckResponse{status: SERVING} on the wire."""
NOTHING_KNOWN = (
    "the node that was asked knows no controller, so nothing is known about the other nodes: "
    "see `penstock cluster health`"
)
"""The objection of CheckDowntime after which another node is worth asking."""

ANSWER_S = 5.0
"""Generous, for busy machines: a node that is not there refuses the connection at once."""
_OPTIONS = [("grpc.enable_http_proxy", 0)]


def serves(address: str, credentials: grpc.ChannelCredentials | None = None) -> bool:
    """Return whether the node at this client address serves. `credentials`: for TLS."""
    dialled = (
        grpc.insecure_channel(address, _OPTIONS)
        if credentials is None
        else grpc.secure_channel(address, credentials, _OPTIONS)
    )
    with dialled as channel:
        try:
            check: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_HEALTH)
            answer = check(b"", timeout=ANSWER_S)
        except grpc.RpcError:
            return False
    return answer == _SERVING
