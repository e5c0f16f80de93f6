"""Kafka's share groups (KIP-932, KIP-1206, KIP-1222). A share group is a queue, and its members are workers."""
