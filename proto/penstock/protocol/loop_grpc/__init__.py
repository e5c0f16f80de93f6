"""gRPC on the event loop: a channel with the part of grpc.aio's interface that clients and nodes use (ADR 56).

Stubs, options and errors are grpcio's. The wire format is that of "gRPC over HTTP2". The server is in
`node.network.loop_grpc`, and shares the streams, messages and headers.
"""
