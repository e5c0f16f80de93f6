"""The listener for Kafka's own clients, which serves them from the same partitions and groups."""
