"""HTTP/2 on the event loop, by libnghttp2 or by the library h2 (ADR 56). Knows nothing of gRPC."""
