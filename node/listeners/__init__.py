"""The ports that clients connect to: gRPC, Kafka's protocol, the console, and the port for metrics and health."""
