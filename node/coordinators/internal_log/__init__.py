"""What all coordinators share: each keeps its state as a table in a partition of an internal topic that it leads.

`log` writes a table's changes and replays them for a new leader, `coordinator` is the life cycle of a coordinator, and
`local_coordinators` starts and closes coordinators as this node gains and loses leaderships.
"""
