"""The limits of the process that reads records for the console, which the node knows too."""

SCAN_S = 0.25
"""After this much processor time, a scan answers with what it has. Waiting for a processor does not count: the next
scan parses the batch again, so on a busy machine each would get only a few records further."""
TASK_CPU_S = 5.0
"""After this much processor time for one task, the process ends."""
