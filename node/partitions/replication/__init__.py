"""Replication of partitions between nodes. The rule numbers refer to docs/internals/replication-rules.md.

Pure cores: `leader`, `follower`, `replica`. Shells: `shell` (one replica), `source` (streams to followers), `fetcher`
(streams from leaders), `proposals` (requests to the controller).
"""
