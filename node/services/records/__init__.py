"""The gRPC services that write and read records: Produce, Publish and Consume."""
