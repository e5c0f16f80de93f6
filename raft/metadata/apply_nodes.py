"""The part of the metadata state machine that applies committed commands about nodes (brokers). Pure.

They register (rules 9, 26, 27), fence, drain and remove nodes, and change the Raft voters. A node_epoch is Kafka's
broker epoch, and the ELR are a partition's eligible leader replicas (KIP-966). `draft` is the next metadata image, and
`index` the command's Raft index.

A node's store holds its partitions, and its journal its Raft state; each gets a random id when it is formatted. Each
start of the node writes a random start id to the store. A registration lists those since the last answered one, so an
old copy of the store lacks the start id that the metadata has.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.limits import MAX_LISTENER_NAME, MAX_LISTENERS
from penstock.raft.metadata.command import (
    ACCESS_LEVEL,
    KAFKA_LEVEL,
    LISTENERS_LEVEL,
    MACHINE_LEVEL,
    CommandRefused,
    malformed,
    stale,
)
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import (
    Address,
    NodeInfo,
    NodeListener,
    PartitionInfo,
    PendingVoterChange,
    RestartReservation,
    TopicInfo,
)
from penstock.raft.metadata.isr import is_exhausted, led_by, must_leave, with_isr
from penstock.raft.metadata.records import listener_of
from penstock.v1 import common_pb2 as common

ID_BYTES = 16
MAX_NODE_ID = 2**31 - 1
MAX_START_IDS = 4096
MAX_TEXT = 1024


def register_node(draft: MetadataImageBuilder, command: pb.RegisterNode, index: int) -> pb.MetadataResult:
    """Give the node a new node_epoch.

    It either stays in all its ISRs and ELRs, or leaves them all without entering an ELR.
    """
    registration = command.registration
    _check_registration(draft, registration)
    previous = draft.nodes.get(registration.node_id)
    if command.previous_node_epoch != (previous.node_epoch if previous is not None else 0):
        raise stale(f"node {registration.node_id} has registered again since")
    node = replace(_node_of(command, index), kafka_address=_kafka_address(draft, registration))
    if draft.feature_level >= ACCESS_LEVEL:  # kept only from this level on: see `_kafka_address`
        node = replace(node, open_listeners=tuple(registration.open_listeners))
    if draft.feature_level >= MACHINE_LEVEL:
        if len(registration.machine) > MAX_TEXT:
            raise malformed(f"the machine has more than {MAX_TEXT} characters")
        node = replace(node, machine=registration.machine)  # any is accepted: refusing would take away a replica
    if draft.feature_level >= LISTENERS_LEVEL:
        node = replace(node, listeners=_listeners(registration))
    if previous is not None:
        # A voter remains one while it is removed and added again. A journal other than the last known one counts as
        # new, even an older one that was put back: it lacks the last one's votes and entries (rule 27).
        may_vote = node.may_vote and node.journal_id == previous.journal_id
        node = replace(node, voter=node.voter or previous.voter, may_vote=may_vote)
    stays_in_isrs = previous is not None and keeps_places(previous, registration)
    draft.put_node(node)
    for topic, info in draft.each_partition():
        changed = _after_registration(topic, info, node, keeps=stays_in_isrs)
        if changed is not info:
            draft.put_partition(topic.topic_id, changed)
    return pb.MetadataResult(kept_places=stays_in_isrs)


def keeps_places(known: NodeInfo, registration: pb.Registration) -> bool:
    """Whether the node stays in its ISRs and ELRs: it has the same store, with all it acknowledged (rules 9, 27)."""
    if known.store_id != registration.store_id or known.start_id not in registration.start_ids:
        return False
    if known.start_id == registration.start_ids[-1]:
        return True  # the same process registers again
    # The node has restarted. It has lost nothing if it synced each append, or synced everything before each stop.
    return known.durability == common.DURABILITY_COMMIT or registration.clean


def _after_registration(topic: TopicInfo, info: PartitionInfo, node: NodeInfo, *, keeps: bool) -> PartitionInfo:
    if keeps:
        return led_by(info, node) if info.leader == node.node_id else info
    if node.node_id not in info.isr and node.node_id not in info.elr:
        return info
    isr = [member for member in info.isr if member != node.node_id]
    return with_isr(info, isr, topic.config.min_insync_replicas, lost=(node.node_id,))


def _node_of(command: pb.RegisterNode, index: int) -> NodeInfo:
    registration = command.registration
    return NodeInfo(
        node_id=registration.node_id,
        node_epoch=index,
        store_id=registration.store_id,
        start_id=registration.start_ids[-1],
        client_address=Address(registration.client_address.host, registration.client_address.port),
        peer_address=Address(registration.peer_address.host, registration.peer_address.port),
        rack=registration.rack,
        durability=registration.durability,
        version=registration.version,
        supported_level=registration.supported_level,
        voter=command.voter,
        journal_id=registration.journal_id,
        may_vote=registration.may_vote,
    )


def _kafka_address(draft: MetadataImageBuilder, registration: pb.Registration) -> Address | None:
    """Return the Kafka address, or None below KAFKA_LEVEL: older nodes would drop it, and snapshots would differ."""
    if draft.feature_level < KAFKA_LEVEL or not registration.HasField("kafka_address"):
        return None
    return Address(registration.kafka_address.host, registration.kafka_address.port)


def _listeners(registration: pb.Registration) -> tuple[NodeListener, ...]:
    listeners = tuple(map(listener_of, registration.listeners))
    if len(listeners) > MAX_LISTENERS or not all(0 < len(one.name) <= MAX_LISTENER_NAME for one in listeners):
        raise malformed(f"a node has at most {MAX_LISTENERS} listeners, with names of 1 to {MAX_LISTENER_NAME} letters")
    _check_addresses(address for one in listeners for address in (one.client, one.kafka) if address is not None)
    return listeners


def _check_addresses(addresses: Iterable[Address | pb.NodeAddress]) -> None:
    for address in addresses:
        if not 0 < len(address.host) <= MAX_TEXT or not 0 < address.port < 2**16:
            raise malformed("an address has no host, or its port is not in 1..65535")


def _check_registration(draft: MetadataImageBuilder, registration: pb.Registration) -> None:
    if registration.cluster_id != draft.cluster_id:
        text = f"the node belongs to cluster {registration.cluster_id!r}, but this is {draft.cluster_id!r}"
        raise CommandRefused(pb.REFUSAL_FOREIGN_CLUSTER, text)
    if not 1 <= registration.node_id <= MAX_NODE_ID:
        raise malformed(f"node id {registration.node_id} is not in 1..{MAX_NODE_ID}")
    if len(registration.store_id) != ID_BYTES or not _are_ids(registration.start_ids):
        raise malformed(f"store id or start ids are missing or invalid: {ID_BYTES} bytes each, at most {MAX_START_IDS}")
    listeners = [registration.client_address, registration.peer_address]
    if registration.HasField("kafka_address"):
        listeners.append(registration.kafka_address)
    _check_addresses(listeners)
    if max(map(len, (registration.rack, registration.version, "".join(registration.open_listeners)))) > MAX_TEXT:
        raise malformed(f"rack, version or open listeners have more than {MAX_TEXT} characters")
    if registration.durability not in common.Durability.values()[1:]:  # all but UNSPECIFIED
        raise malformed(f"durability {registration.durability} is unknown")
    if registration.supported_level < draft.feature_level:
        text = (
            f"the cluster has feature level {draft.feature_level}, but the node supports {registration.supported_level}"
        )
        raise CommandRefused(pb.REFUSAL_UNSUPPORTED, text)


def _voter_beside(draft: MetadataImageBuilder, node: NodeInfo) -> int | None:
    """Return a voter that runs on the same machine as `node`, or None. `node` itself is not a voter."""
    voter_ids = [other.node_id for other in draft.nodes.values() if other.voter and other.machine == node.machine]
    return min(voter_ids) if voter_ids and node.machine else None


def _are_ids(ids: Sequence[bytes]) -> bool:
    return 0 < len(ids) <= MAX_START_IDS and all(len(start_id) == ID_BYTES for start_id in ids)


def _present(draft: MetadataImageBuilder, node_id: int, node_epoch: int) -> NodeInfo:
    node = draft.nodes.get(node_id)
    if node is None:
        raise CommandRefused(pb.REFUSAL_UNKNOWN_NODE, f"node {node_id} has not registered")
    if node.node_epoch != node_epoch:
        raise stale(f"node {node_id} has registered again since")
    return node


def fence_node(draft: MetadataImageBuilder, command: pb.FenceNode, index: int) -> pb.MetadataResult:
    """Remove the node from every ISR (into the ELR where that applies). Partitions that it led have no leader.

    Has no effect if the node is already fenced.
    """
    del index
    node = _present(draft, command.node_id, command.node_epoch)
    if node.fenced:
        return pb.MetadataResult()
    draft.put_node(replace(node, fenced=True))
    for topic, info in draft.each_partition():
        if node.node_id in info.isr:
            isr = [member for member in info.isr if member != node.node_id]
            draft.put_partition(topic.topic_id, with_isr(info, isr, topic.config.min_insync_replicas))
    return pb.MetadataResult()


def drain_node(draft: MetadataImageBuilder, command: pb.DrainNode, index: int) -> pb.MetadataResult:
    """Record that the node is about to stop."""
    del index
    node = _present(draft, command.node_id, command.node_epoch)
    draft.put_node(replace(node, draining=True))
    return pb.MetadataResult()


def reserve_restart(draft: MetadataImageBuilder, command: pb.ReserveRestart, index: int) -> pb.MetadataResult:
    """Record which nodes may restart now, in place of the earlier ones. The controller decides that (rule 83)."""
    starts = tuple(sorted((one.node_id, one.start_id) for one in command.starts))
    draft.restart = RestartReservation(index, starts, command.request_id, command.holder) if starts else None
    return pb.MetadataResult()


def remove_node(draft: MetadataImageBuilder, command: pb.RemoveNode, index: int) -> pb.MetadataResult:
    """Forget a node that has left for good.

    If it registers again, it gets a new node_epoch, and its logs belong to no partition's replicas (rules 7, 28). A
    voter must stay known: its last journal decides whether it may vote (rule 27).
    """
    del index
    node = _present(draft, command.node_id, command.node_epoch)
    if not node.fenced:
        raise CommandRefused(pb.REFUSAL_INVALID, f"node {node.node_id} is running: stop it first")
    if node.voter:
        text = f"node {node.node_id} is a voter: remove it from the voters first"
        raise CommandRefused(pb.REFUSAL_INVALID, text)
    if draft.voter_change is not None and draft.voter_change.node_id == node.node_id:
        raise CommandRefused(
            pb.REFUSAL_INVALID, f"node {node.node_id} is about to become a voter: remove it from the voters first"
        )
    replica_count = sum(node.node_id in info.replicas for _, info in draft.each_partition())
    if replica_count:
        raise CommandRefused(
            pb.REFUSAL_INVALID, f"node {node.node_id} still has {replica_count} partitions: move them first"
        )
    draft.drop_node(node.node_id)
    return pb.MetadataResult()


def note_store_state(draft: MetadataImageBuilder, command: pb.NoteStoreState, index: int) -> pb.MetadataResult:
    """Record how full the node's store is.

    When it is FULL, the node leaves the ISRs that `must_leave` names, as a fenced node does. Partitions that it led
    there have no leader. The last member never leaves. When the store takes appends again, if only from its reserve,
    the partition_epoch rises for each partition where the node is a replica but not in the ISR. So a change that was
    refused because the store was full remains refused (rule 5).
    """
    del index
    node = _present(draft, command.node_id, command.node_epoch)
    if command.state not in common.StoreState.values()[1:]:  # all but UNSPECIFIED
        raise malformed(f"store state {command.state} is unknown")
    was_exhausted = is_exhausted(draft.nodes, node.node_id)
    now_full = command.state == common.STORE_STATE_FULL
    draft.put_node(replace(node, store_state=command.state, has_reserve=now_full and command.has_reserve))
    may_join_again = was_exhausted and not is_exhausted(draft.nodes, node.node_id)
    for topic, info in draft.each_partition():
        if now_full and node.node_id in info.isr:
            if must_leave(info, topic.config.min_insync_replicas, draft.nodes, node.node_id):
                isr = [member for member in info.isr if member != node.node_id]
                draft.put_partition(topic.topic_id, with_isr(info, isr, topic.config.min_insync_replicas))
        elif may_join_again and node.node_id in info.replicas and node.node_id not in info.isr:
            draft.put_partition(topic.topic_id, replace(info, partition_epoch=info.partition_epoch + 1))
    return pb.MetadataResult()


# ---- Voters: `change_voters` records an operator's request, and `admit_voter` what the Raft configuration then says.
#
# The controller changes the Raft configuration in between (`voter_changes.py`). Invariants: one change is in progress
# at a time. A node counts as removed only when the Raft configuration without it is committed.

MAX_VOTERS = 5
"""More voters make each change of the metadata slower, and hardly ever help."""


def change_voters(draft: MetadataImageBuilder, command: pb.ChangeVoters, index: int) -> pb.MetadataResult:
    """Begin to turn a node into a voter or an observer. The opposite change reverses a pending one."""
    del index
    node = draft.nodes.get(command.node_id)
    if node is None:
        text = f"no node {command.node_id} is registered, only {sorted(draft.nodes)}"
        raise CommandRefused(pb.REFUSAL_INVALID, text)
    pending = draft.voter_change
    if pending is not None and pending.node_id != node.node_id:
        text = f"the cluster still {'adds' if pending.voter else 'removes'} voter {pending.node_id}: wait, or turn back"
        raise CommandRefused(pb.REFUSAL_INVALID, text)
    if pending is None and node.voter == command.voter:
        return pb.MetadataResult()
    _check_voter_count(draft, command)
    if command.voter and node.fenced:
        raise CommandRefused(pb.REFUSAL_INVALID, f"node {node.node_id} is down: start it first")
    if command.voter and not node.voter and (other := _voter_beside(draft, node)) is not None:
        text = f"machine {node.machine!r} has voter {other} already"
        raise CommandRefused(
            pb.REFUSAL_INVALID, f"{text}: choose a node of another machine, or remove that voter first"
        )
    draft.voter_change = PendingVoterChange(node.node_id, command.voter)
    return pb.MetadataResult()


def _check_voter_count(draft: MetadataImageBuilder, command: pb.ChangeVoters) -> None:
    other_voters = [node for node in draft.nodes.values() if node.voter and node.node_id != command.node_id]
    if command.voter and len(other_voters) >= MAX_VOTERS:
        raise CommandRefused(
            pb.REFUSAL_INVALID, f"there are {len(other_voters)} voters, which is the limit: remove one first"
        )
    if command.voter:
        return
    down = sorted(node.node_id for node in other_voters if node.fenced or not node.may_vote)
    if 2 * (len(other_voters) - len(down)) <= len(other_voters):
        text = f"without voter {command.node_id}, {len(other_voters)} would be left, and {down} are down: no majority"
        raise CommandRefused(pb.REFUSAL_INVALID, text if other_voters else f"node {command.node_id} is the only voter")


def admit_voter(draft: MetadataImageBuilder, command: pb.AdmitVoter, index: int) -> pb.MetadataResult:
    """Record what the Raft configuration says about a node. This completes a matching pending voter change."""
    del index
    node = draft.nodes.get(command.node_id)
    if node is None:
        raise CommandRefused(pb.REFUSAL_UNKNOWN_NODE, f"node {command.node_id} has not registered")
    admitted = command.voter and command.journal_id == node.journal_id
    draft.put_node(replace(node, voter=command.voter, may_vote=node.may_vote or admitted))
    if draft.voter_change == PendingVoterChange(command.node_id, command.voter):
        draft.voter_change = None
    return pb.MetadataResult()
