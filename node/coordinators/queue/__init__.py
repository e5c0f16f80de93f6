"""The coordinators of queues (Kafka's share groups): they read topics, and lease the records to workers as jobs.

These modules do no I/O: `partition` has the unfinished jobs of one partition, `queue` gives jobs to waiting calls,
`core` processes all queues of a partition of __queues in steps, and `records` has the log record of each step.
`coordinator` does the I/O for them, and `administration` answers operators.
"""
