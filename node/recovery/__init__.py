"""What operators do to the data directory of a stopped node after a loss: a new store, or a cluster of its own."""

UNFINISHED = "recovering"
"""A file in the data directory while `recover-cluster` changes it."""
