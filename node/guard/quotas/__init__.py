"""Quotas of users, clients and addresses at this node, with Kafka's semantics: docs/security.md.

A client above a quota is throttled and told so. Replication and other calls between nodes have no quotas.
"""
