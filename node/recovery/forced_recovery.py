"""`penstockd recover-cluster`: lets one stopped node carry on after a majority of the Raft voters is lost (ADR 65).

It reports which records may be lost, and then makes the node the only voter of a cluster with a new UUID.

Invariant: a node never starts with only a part of the change, because the marker file UNFINISHED exists meanwhile.
After a crash at any step, the recovery can be run again.

`lost` always has the ids of the nodes that are gone for good. A start id identifies one start of a node's process.
"""

import contextlib
import secrets
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace

from penstock import _system
from penstock.node.cluster.producer_ids import producer_id_base
from penstock.node.coordinators.internal_log.log import Latest, append_request, collect_latest
from penstock.node.coordinators.transaction.records import TransactionStateRecord, encode
from penstock.node.coordinators.transaction.states import TransactionPhase
from penstock.node.coordinators.transaction.transactions_log import build_table
from penstock.node.partitions.scrub import findings
from penstock.node.parts.platform import store_options
from penstock.node.process.clock import wall_ms
from penstock.node.recovery import UNFINISHED
from penstock.node.recovery.forced_metadata import PRODUCER_GAP, WIDE_GAP, eligible, forced
from penstock.node.recovery.stored_metadata import read_metadata
from penstock.node.settings.config import ConfigError, NodeConfig
from penstock.raft.cluster import OUTDATED_FILE
from penstock.raft.cluster_uuid import successor_of
from penstock.raft.journal import RaftJournal
from penstock.raft.membership import Voter, VoterSet
from penstock.raft.metadata.image import TRANSACTIONS_TOPIC, MetadataImage
from penstock.raft.metadata.records import encode_image
from penstock.raft.snapshot import SnapshotFrame
from penstock.storage import Committer, Log, LogBatch, PartitionKey, Store
from penstock.storage.repair import read_range
from penstock.storage.segment_files import sync_directory
from penstock.storage.writes import Append, CheckpointHighWatermark, RecordStart, Write
from penstock.v1.cluster_service_pb2 import DamagedRange


def recover(config: NodeConfig, lost: Collection[int], confirm: Callable[[Iterator[str]], bool]) -> bool:
    """Give `confirm` a report, and recover if it agrees. Raises ConfigError, JournalError, StorageError, OSError."""
    with contextlib.ExitStack() as stack:
        journal = RaftJournal.open(config.raft_dir, config.node_id)
        stack.callback(journal.abandon)
        cluster_id, node_id, journal_id = journal.identity
        store = Store.open(config.store_dir, store_options(config), cluster_id=cluster_id, node_id=node_id)
        stack.callback(store.close)
        old_image, start_id = read_metadata(journal), secrets.token_bytes(16)
        _check(old_image, config, lost)
        unfinished = config.data_dir / UNFINISHED  # it has the report, since the changed metadata would give another
        report = unfinished.read_text().splitlines() if unfinished.exists() else []
        report = report or list(_report(old_image, store, lost, findings.load(config.data_dir / findings.FILE).damaged))
        if not confirm(iter(report)):
            return False
        own_node = replace(
            old_image.nodes[node_id], store_id=store.identity.store_id, start_id=start_id, journal_id=journal_id
        )
        cluster_uuid = successor_of(old_image.cluster_uuid, secrets.token_bytes(16))
        image = forced(old_image, own_node, lost, {log.key for log in store.logs()}, cluster_uuid, wall_ms())
        writes = [RecordStart(start_id), *_commit_logs(image, store, lost)]
        with unfinished.with_suffix(".new").open("w") as file:
            print(*report, sep="\n", file=file, flush=True)
            _system.sync_file(file.fileno())
        unfinished.with_suffix(".new").replace(unfinished)
        sync_directory(config.data_dir)
        voters = VoterSet((Voter(node_id, str(config.peer_advertise), journal_id),))
        frame = SnapshotFrame(image.version, journal.getCurrentTerm() + 1, voters, encode_image(image))
        journal.begin_anew(frame.encode(), image.cluster_uuid)
        committer = Committer(store)
        for outcome in committer.commit(writes):
            if outcome.error is not None:
                raise outcome.error
        committer.sync()
        (config.data_dir / OUTDATED_FILE).unlink(missing_ok=True)  # it marks an outdated Raft journal
        unfinished.unlink()
        sync_directory(config.data_dir)
    return True


def _check(image: MetadataImage, config: NodeConfig, lost: Collection[int]) -> None:
    if config.node_id not in image.nodes:
        old_journals = sorted(config.raft_dir.parent.glob(f"{config.raft_dir.name}.replaced-*"))
        advice = (
            f"put {old_journals[0]} back in its place, or recover from another one"
            if old_journals
            else "recover from another one"
        )
        raise ConfigError(f"{config.raft_dir} does not have node {config.node_id} as a member of its cluster: {advice}")
    other_nodes = {*image.nodes, *config.voters} - {config.node_id}
    if not other_nodes.issuperset(lost):
        raise ConfigError(f"--lost may name only the other nodes of the cluster: {sorted(other_nodes)}")
    voters = {node_id for node_id, node in image.nodes.items() if node.voter}
    if voters != {config.node_id} and 2 * len(surviving_voters := voters.difference(lost)) > len(voters):
        raise ConfigError(
            f"voters {sorted(surviving_voters)} are a majority: start them, and the cluster goes on by itself"
        )


def _report(image: MetadataImage, store: Store, lost: Collection[int], damage: Iterable[DamagedRange]) -> Iterator[str]:
    node_id, damaged = store.identity.node_id, {(one.topic_id, one.partition) for one in damage}
    for topic in sorted(image.topics.values(), key=lambda topic: topic.name):
        for info in topic.partitions:
            roles = {"in sync": info.isr, "eligible": info.elr, "behind": info.replicas, "no replica": (node_id,)}
            role = next(name for name, members in roles.items() if node_id in members)
            log = store.log(PartitionKey(topic.topic_id, info.partition))
            offsets_text = (
                "no log" if log is None else f"offsets {log.state.log_start_offset} to {log.state.log_end_offset}"
            )
            leader = eligible(info, node_id, lost, has_log=log is not None)[0]
            fate = "complete" if leader in (*info.isr, *info.elr) else "MAY LACK RECORDS"
            if leader == node_id and (topic.topic_id, info.partition) in damaged:
                fate = f"{fate}, DAMAGED".removeprefix("complete, ")
            fate = "EMPTY" if leader == node_id and log is None else fate
            other_survivors = [one for one in info.replicas if one != leader and one not in lost and fate != "complete"]
            hint = (
                f"; node {other_survivors[0]} may have more"
                if other_survivors and (other_survivors[0] != node_id or log is not None)
                else ""
            )
            yield f"{f'{topic.name}/{info.partition}':<30} {role:<10}  {offsets_text:<28} {fate} on node {leader}{hint}"
    yield f"This holds for metadata version {image.version}, the last that node {node_id} has. If the cluster went on"
    yield "without it, later records, topics, schemas and changes of users are missing too."
    if image.version >= WIDE_GAP:  # each recovery adds this gap to the version
        yield "The cluster was recovered before. What was missing then is not shown again."
    yield "It shows damaged records only if `penstockd check-store`, or the running node, has found them before."


def _commit_logs(image: MetadataImage, store: Store, lost: Collection[int]) -> Iterator[Write]:
    """Yield the writes that move the high watermark to the log end in each log that this node will lead.

    As a leader with fewer than min_insync_replicas, the node could not advance it (rule 8 of
    docs/internals/replication-rules.md).
    """
    for log in store.logs():
        info = image.partition(*log.key)
        # In the recovered metadata, the ELR names the nodes that may lead.
        if info is not None and info.elr == (store.identity.node_id,):
            topic, end = image.topics[log.key.topic_id], log.state.log_end_offset
            if topic.name == TRANSACTIONS_TOPIC:
                step = len(topic.partitions)  # a producer id's coordinator is the id modulo this
                # `forced` has skipped the last PRODUCER_GAP ids, so that they can be given out here.
                first_unused_id = producer_id_base(image) + image.next_producer_id - PRODUCER_GAP
                first_id = first_unused_id // step * step + info.partition
                has_peer = bool(set(info.replicas) - {*lost, *info.elr})
                for key, value in _with_new_producer_ids(log, first_id, step, has_peer=has_peer):
                    header, payload, *_ = append_request([key], [value], now_ms := wall_ms())
                    batch = LogBatch(end, end, info.leader_epoch, now_ms, header, payload)
                    yield Append(log, info.leader_epoch, (batch,))
                    end += 1
            yield CheckpointHighWatermark(log, end)


def _with_new_producer_ids(
    log: Log, first_id: int, step: int, *, has_peer: bool
) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield a record for each transactional id that ends its transaction, and names the producer id that follows.

    New ids are needed because partitions may hold later producer epochs than this log knows. Those transactions would
    never end, or would merge with the next ones. With `has_peer`, another survivor may repair damaged ranges of this
    log, so the ids whose latest state may be in such a range are left alone.
    """
    latest: Latest = {}
    offset = log.state.log_start_offset
    while offset < log.state.log_end_offset:  # skip damaged ranges, and read the records after them
        portion = read_range(log, offset, log.state.log_end_offset)
        collect_latest(latest, [each.batch for each in portion.batches])
        if portion.damage and has_peer:
            latest.clear()
        offset = portion.damage.end if portion.damage else portion.end
    for number, (name, state) in enumerate(build_table(latest)):
        aborted = state._replace(state=TransactionPhase.ABORTING, cause="the cluster was recovered")
        # A producer that keeps one epoch (`kept`) is refused until it has noticed this abort (`unnoticed`).
        decided = state if state.is_decided else aborted._replace(kept=None, unnoticed=state.kept or state.unnoticed)
        yield encode(TransactionStateRecord(name, decided._replace(next_producer_id=first_id + number * step)))
