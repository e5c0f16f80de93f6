"""The coordinators of queues: they read topics as consumers do, and lease their records to workers as jobs.

Pure: `partition` has the open records of one partition and their transitions, `queue` gives them to waiting calls,
`core` makes steps of all queues of a partition of __queues, and `records` writes and replays these steps. `coordinator`
is the shell around them, and `administration` answers operators.
"""
