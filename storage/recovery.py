"""What a start does after it has read the state store: it checks the files, and performs the journal's writes again.

It changes nothing that counts, so it can be interrupted and repeated at any point.
"""

from collections.abc import Mapping
from functools import partial

from penstock.storage import journal_records, layout
from penstock.storage.errors import SegmentGoneError
from penstock.storage.journal import Cursor
from penstock.storage.legacy import LEGACY_FILE
from penstock.storage.log import Log
from penstock.storage.snapshots import missing_segment
from penstock.storage.state_transaction import StateTransaction
from penstock.storage.store_state import StoreState
from penstock.storage.write_group import WriteGroup


def check_files(store: StoreState) -> list[int]:
    """Check that all files are there that the state store names, without opening them. Return the other segments.

    Raises DamagedStoreError.
    """
    lengths = store.environment.segments.lengths()
    for segment, needed in store.segments.files().items():
        length = lengths.pop(segment, None)
        if length is None:
            raise missing_segment(segment)
        if length < needed:
            raise layout.damaged(f"the file of segment {segment} was cut short: it has {length} of {needed} bytes")
    if store.segments.legacy:
        try:
            store.environment.legacy()
        except SegmentGoneError as error:
            raise layout.damaged(f"{LEGACY_FILE} is missing") from error
    return sorted(lengths)


def replay(store: StoreState, cursor: Cursor, included: Mapping[int, int]) -> None:
    """Fill the memtables from the journal. `included`: by local id, the last group that the log's stored row includes.

    Raises DamagedStoreError.
    """
    logs = {log.local: log for log in store.logs()}

    def log_of(number: int, local: int) -> Log | None:
        return logs[local] if number > included.get(local, number) else None

    for number, body in store.journal.recover(cursor, store.environment.noted_synced()):
        with StateTransaction(store) as state:
            group = WriteGroup(store, state)
            outcomes = group.perform_all(list(journal_records.decode(body, partial(log_of, number))))
        for outcome in outcomes:
            if outcome.error is not None:
                raise layout.damaged(f"group {number} of the journal does not fit the state store: {outcome.error}")
        group.publish(number)
    store.environment.note_synced(store.journal.synced)
