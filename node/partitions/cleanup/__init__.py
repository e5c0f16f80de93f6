"""Removes old records: retention by the leaders, compaction by every replica.

Pure: `policy` (which batches are dropped, which log is compacted next). Shells: `cleaner` applies retention,
`log_compactor` compacts logs with the help of another process.
"""
