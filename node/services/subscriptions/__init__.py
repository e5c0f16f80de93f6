"""The Subscribe API, with which a client consumes using nothing but generated gRPC stubs.

The node finds partition leaders and joins consumer groups on the client's behalf: for each stream, it runs a consumer
of the Python client library. Only this package of a node uses the client (ADR 31).
"""
