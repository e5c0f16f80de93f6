"""Tables that a leader keeps in a partition of an internal topic: the offsets of groups, the state of transactions.

`log` writes a table's changes and reads them when a new leader takes over, `coordinator` is the life cycle of its
coordinator, and `local_coordinators` starts and ends that with the leaderships of this node.
"""
