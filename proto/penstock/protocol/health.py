"""Asks a node by gRPC whether it serves, without the package for health checks."""

import grpc

from penstock.protocol.callee import CLUSTER_ID_KEY

_HEALTH = "/grpc.health.v1.Health/Check"
_IDENTITY = "/penstock.v1.AccessService/GetIdentity"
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


def serves(address: str, credentials: grpc.ChannelCredentials | None = None, cluster_id: str = "") -> bool:
    """Return whether the node at this address serves, and has `cluster_id` if given. `credentials` are for TLS."""
    dialled = (
        grpc.insecure_channel(address, _OPTIONS)
        if credentials is None
        else grpc.secure_channel(address, credentials, _OPTIONS)
    )
    with dialled as channel:
        check: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_HEALTH)
        identify: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_IDENTITY)
        answer = b""
        try:
            answer = check(b"", timeout=ANSWER_S)
            if cluster_id and answer == _SERVING:  # a health check is answered whichever cluster it is meant for
                identify(b"", timeout=ANSWER_S, metadata=((CLUSTER_ID_KEY, cluster_id.encode()),))
        except grpc.RpcError as error:
            if error.code() in {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED}:
                return False  # other errors do not count: the second call may need a login
    return answer == _SERVING
