"""How either end of a gRPC connection notices that the other one has gone silent.

A machine without power closes no connection, and a frozen process has a kernel that acknowledges every packet. Only
pings of HTTP/2 tell both from a peer that has nothing to say. gRPC sends none unless it is told to.
"""

ChannelOptions = tuple[tuple[str, int], ...]

RESOLVE_AGAIN_MS = 1_000
"""Shortest time between two lookups of a host name. gRPC's own is 30 s, for which it dials a former address."""


def keepalive_options(time_ms: int, timeout_ms: int) -> ChannelOptions:
    """Return the options that ping after `time_ms` of silence, and end the connection `timeout_ms` later."""
    return (
        ("grpc.keepalive_time_ms", time_ms),
        ("grpc.keepalive_timeout_ms", timeout_ms),  # acts on packets that TCP does not acknowledge
        ("grpc.http2.ping_timeout_ms", timeout_ms),  # acts on pings that are not answered
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
    )
