"""`penstockd check-store`: reads all logs in the store of a stopped node, and reports the damaged ranges."""

from contextlib import closing

from penstock.node.partitions.repair.repairer import Damage
from penstock.node.partitions.scrub.findings import FILE, described, save
from penstock.node.parts.platform import HostPlatform
from penstock.node.process.clock import wall_ms
from penstock.node.recovery.stored_metadata import read_metadata
from penstock.node.settings.config import NodeConfig
from penstock.raft.journal import RaftJournal
from penstock.storage.check import portions
from penstock.storage.integrity import check_state
from penstock.storage.repair import file_of
from penstock.v1.cluster_service_pb2 import CheckStoreResponse


def check_store(config: NodeConfig) -> list[str]:
    """Return a line for each damaged range, and save them for the next start. Raises JournalError,
    StorageError."""
    journal, damages = RaftJournal.open(config.raft_dir, config.node_id), list[Damage]()
    try:
        image = read_metadata(journal)
        with closing(HostPlatform().open_store(config)[0]) as store:
            check_state(store)
            for error in (error for _, _, error in portions(store, store.logs()) if error):
                new = Damage(error.key, error.start, error.end, file_of(error.segment), "", "it was not tried yet")
                continues_previous = damages and (damages[-1].key, damages[-1].end, damages[-1].file) == (
                    new.key,
                    new.start,
                    new.file,
                )
                damages.append(new._replace(start=damages.pop().start) if continues_previous else new)
        ranges = [described(one, image) for one in damages]
        save(config.data_dir / FILE, CheckStoreResponse(checked_ms=wall_ms(), damaged=ranges))
    finally:
        journal.abandon()
    text = "partition {0.partition} of {0.topic!r}: offsets {0.start_offset} to {1} are damaged in {2}"
    return [text.format(one, one.end_offset - 1, config.store_dir / one.file) for one in ranges]
