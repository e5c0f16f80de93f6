"""Recovery commands for a stopped node's data directory: checking or replacing its store, or forcing a new cluster."""

UNFINISHED = "recovering"
"""A file in the data directory while `recover-cluster` changes it."""
