"""How either end of a gRPC connection notices that the other one has gone silent (ADR 41).

A machine that loses power does not close its connections, and the kernel of a frozen process still acknowledges every
packet. Only HTTP/2 pings distinguish these cases from an idle peer, and gRPC sends none by default. grpcio sends and
answers pings in its own threads, so a busy event loop or a held GIL does not look like a failure. A node that does not
use grpcio handles them on its event loop (ADR 56).
"""

type ChannelOptions = tuple[tuple[str, int], ...]

RESOLVE_AGAIN_MS = 1_000
"""Shortest time between two lookups of a host name. With gRPC's default, it would dial an old address for 30 s."""
PING_TIMEOUT_MS = 12_000
"""A connection ends when a ping has no answer for this long, whatever else arrives. On a slow link the ping or its
answer waits behind all data that was written before, so this is also the longest queue that a healthy link may have."""
BETWEEN_NODES: ChannelOptions = (("grpc.http2.ping_timeout_ms", 60_000),)
"""Options with a longer ping timeout for sending records between nodes, where that queue cannot be kept short."""
WINDOW_BYTES = 4 * 1024 * 1024
"""The flow-control window that gRPC uses by default. It would grow only if more than half of it were in flight."""
FIXED_WINDOW: ChannelOptions = (
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", WINDOW_BYTES),
    ("grpc.http2.max_frame_size", WINDOW_BYTES),
)
"""Options that fix the window. Otherwise gRPC measures the link with pings, whose timeout may cut off a slow sender."""


def keepalive_options(time_ms: int, timeout_ms: int) -> ChannelOptions:
    """Return the options that ping after `time_ms` in which nothing has arrived.

    The connection ends when the other machine has acknowledged no packet for `timeout_ms` (on Linux), or the other
    process has not answered the ping for PING_TIMEOUT_MS.
    """
    return (
        ("grpc.keepalive_time_ms", time_ms),
        ("grpc.keepalive_timeout_ms", timeout_ms),  # despite its name it is only the socket's TCP_USER_TIMEOUT
        ("grpc.http2.ping_timeout_ms", PING_TIMEOUT_MS),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
    )


def overridden(options: ChannelOptions, overrides: ChannelOptions) -> ChannelOptions:
    """Return the options, with the values of `overrides` where both have one."""
    return tuple((dict(options) | dict(overrides)).items())
