"""How each kind of write changes one log during a group commit. `write_group` calls these modules.

    appending   adds batches at the end
    truncation  drops batches from the end, and undoes their effects
    offsets     moves the log start and the high watermark
    seeds       starts a log anew at its leader's log start
    rewriting   replaces batches with their compacted versions

A change takes the log's stored state (`layout.LogRow`) and returns the new one. It commits nothing. All changes keep
these invariants:

- The batches cover [log start, log end) without gaps, and their leader epochs never fall.
- `first_offset` is the base offset of a batch, or the log end, so that a replica that is filled from there can append
  what it gets. The log start lies in that batch.
- The log's size and record count are exact. Below `LogRow.rewritten_end` they are found by adding up blocks. Above it,
  where compaction has not rewritten anything, they are calculated from the byte positions and offsets of batches.

The numbered rules are those of docs/internals/replication-rules.md.
"""
