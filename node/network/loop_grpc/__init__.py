"""gRPC on the event loop: a server and a channel with the part of grpc.aio's interface that nodes use (ADR 56).

Handlers, stubs, interceptors, options and errors are grpcio's. The wire format is that of "gRPC over HTTP2".
"""
