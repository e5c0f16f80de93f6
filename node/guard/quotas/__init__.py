"""Quotas of users, clients and addresses at this node, with Kafka's meaning: docs/security.md.

Who is above a quota is slowed down and told so. Replication and other calls between nodes have no quotas.
"""
