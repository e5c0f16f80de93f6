"""Mirrors: topics of a Kafka cluster or of another Penstock cluster, copied at their own offsets and then followed.

A mirror is a client of both clusters, and keeps all its state in the target. replication-rules.md has its rules.
"""
