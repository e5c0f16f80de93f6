"""Which damage a cluster must get over without an operator. Pure."""


def without_copy(copies, truth):
    """Return the damaged offsets of which no replica has the same record intact, if that record may ever be read.

    A record that is not committed and is on one disk alone cannot become committed without a good copy.
    """
    lost = set()
    for copy in copies:
        for offset in copy.damaged:
            epoch = copy.epoch_at(offset)
            holders = [other for other in copies if other.epoch_at(offset) == epoch]
            may_be_read = truth.epoch_at(offset) == epoch if offset < truth.end else len(holders) > 1
            if may_be_read and offset >= copy.state.log_start_offset and all(offset in one.damaged for one in holders):
                lost.add(offset)
    return lost


def keeps_tombstones(copies, in_sync, *, is_compacting):
    """Whether no tombstone can be lost that a replica needs.

    A damaged range may have held the last copy of one: another replica has removed it, and a third still has the value
    that it deletes. Nobody can tell. So one replica in sync must be whole, or all must have applied the tombstones
    that any has removed from the first damaged offset on. A compaction that has read its log may still remove any.
    """
    if any(not copy.damaged for copy in in_sync):
        return True
    removed = max(copy.state.tombstones_below for copy in copies)
    first = min((min(copy.damaged) for copy in copies if copy.damaged), default=removed)
    return not is_compacting and removed <= max(first, min(copy.state.cleaned_offset for copy in copies))
