"""HTTP/2 on the event loop, by the machine's libnghttp2 (ADR 56). Knows nothing of gRPC."""
