"""Repairs damaged batches from other replicas, in place and while the replica serves (rules 73 to 77).

Pure: `sources` (which batches of another replica may replace ours). Shells: `service` serves and reads ranges, `copier`
puts one range together and writes it, `repairer` tracks the damage and retries, `gaps` makes the placeholders for
records that an operator has given up, and `leader_check` lets a leader read its log before a follower drops its own.
"""
