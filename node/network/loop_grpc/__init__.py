"""gRPC on the event loop: a server with the part of grpc.aio's interface that nodes use (ADR 56).

Handlers, interceptors, options and errors are grpcio's. The channel is in `protocol.loop_grpc`.
"""
