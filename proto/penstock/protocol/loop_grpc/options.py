"""Reads grpcio's channel options, so that one list sets the limits of both grpcio and gRPC on the event loop."""

from typing import NamedTuple

from penstock.protocol.http2.connection import ConnectionLimits
from penstock.protocol.keepalive import ChannelOptions

DEFAULTS = {
    "grpc.http2.lookahead_bytes": 4 << 20,
    "grpc.http2.max_frame_size": 16 << 10,
    "grpc.absolute_max_metadata_size": 16 << 10,
    "grpc.max_concurrent_streams": 1_000,
    "grpc.server_handshake_timeout_ms": 120_000,
    "grpc.keepalive_time_ms": 7_200_000,
    "grpc.http2.ping_timeout_ms": 60_000,
    "grpc.keepalive_timeout_ms": 20_000,
    "grpc.max_send_message_length": (1 << 31) - 1,
    "grpc.max_receive_message_length": 4 << 20,
    "grpc.max_allowed_incoming_connections": 10_000,
    "grpc.initial_reconnect_backoff_ms": 1_000,
    "grpc.max_reconnect_backoff_ms": 120_000,
    "grpc.min_reconnect_backoff_ms": 20_000,
    "grpc.dns_min_time_between_resolutions_ms": 30_000,
}
ALWAYS = {
    "grpc.so_reuseport": 0,
    "grpc.http2.bdp_probe": 0,
    "grpc.http2.max_ping_strikes": 0,
    "grpc.http2.max_pings_without_data": 0,
    "grpc.keepalive_permit_without_calls": 1,
    "grpc.use_local_subchannel_pool": 1,
    "grpc.enable_http_proxy": 0,
}
"""The options whose values are fixed in this implementation."""
PENDING_CALLS = ("grpc.server.max_pending_requests", "grpc.server.max_pending_requests_hard_limit")
"""Above this many calls waiting for the loop, grpcio cancels some, and then all. Here they wait unread instead."""
HELD_MESSAGES = 4
"""A connection's unread data may be at most this many times the size of the largest message."""


class GrpcLimits(NamedTuple):
    """The limits of a server or a channel."""

    connection: ConnectionLimits
    send_bytes: int
    receive_bytes: int
    held_bytes: int
    connections: int
    first_backoff_s: float
    last_backoff_s: float
    connect_s: float
    resolve_again_s: float


def limits_of(options: ChannelOptions) -> GrpcLimits:
    """Return what the options mean. Raises ValueError for one that would have no effect."""
    values = DEFAULTS | dict(options)
    fixed = ALWAYS | {"grpc.max_metadata_size": values["grpc.absolute_max_metadata_size"]}
    for name, value in options:
        if name not in DEFAULTS and name not in PENDING_CALLS and fixed.get(name) != value:
            raise ValueError(f"gRPC on the event loop does not have the option {name} = {value}")
    connection = ConnectionLimits(
        window_bytes=values["grpc.http2.lookahead_bytes"],
        frame_bytes=values["grpc.http2.max_frame_size"],
        header_list_bytes=values["grpc.absolute_max_metadata_size"],
        streams=values["grpc.max_concurrent_streams"],
        greeting_s=values["grpc.server_handshake_timeout_ms"] / 1000,
        keepalive_s=values["grpc.keepalive_time_ms"] / 1000,
        ping_timeout_s=values["grpc.http2.ping_timeout_ms"] / 1000,
        unacknowledged_ms=values["grpc.keepalive_timeout_ms"],
    )
    return GrpcLimits(
        connection,
        send_bytes=values["grpc.max_send_message_length"],
        receive_bytes=values["grpc.max_receive_message_length"],
        held_bytes=HELD_MESSAGES * max(values["grpc.max_receive_message_length"], connection.window_bytes),
        connections=values["grpc.max_allowed_incoming_connections"],
        first_backoff_s=values["grpc.initial_reconnect_backoff_ms"] / 1000,
        last_backoff_s=values["grpc.max_reconnect_backoff_ms"] / 1000,
        connect_s=values["grpc.min_reconnect_backoff_ms"] / 1000,
        resolve_again_s=values["grpc.dns_min_time_between_resolutions_ms"] / 1000,
    )
