"""The same programs for Kafka on Penstock and on Kafka: see `__main__`."""
