"""The client's metadata cache: the cluster's topics, leaders and addresses. It does no IO.

It learns from metadata and from the hints in NOT_LEADER errors. Invariants: what is known of the brokers, or of a
topic's name, is never replaced by metadata with a lower version. Each name has a version of its own, since answers
about different topics overtake each other. A lower leader epoch never replaces a higher one of the same topic id (rule
12). A topic that was deleted and created again is another topic (rule 24). Rule numbers refer to
docs/internals/replication-rules.md.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from penstock.client.errors import InvalidRequestError
from penstock.client.network.advertised import AdvertisedBroker, NodeAddressOf, as_advertised, only_one_address
from penstock.protocol.default_retention import NO_DEFAULT_RETENTION, DefaultRetention
from penstock.protocol.lineage import NO_LINEAGE, TopicLineage
from penstock.protocol.tombstones import waits_for_groups
from penstock.v1 import cluster_service_pb2, common_pb2, topic_service_pb2

NO_LEADER = -1
_COMPACTING = frozenset({common_pb2.CLEANUP_POLICY_COMPACT, common_pb2.CLEANUP_POLICY_COMPACT_AND_DELETE})


class LeaderAndEpoch(NamedTuple):
    """The leader of a partition and its epoch."""

    leader: int
    """The leader's node id, or NO_LEADER."""
    leader_epoch: int


class CachedTopicMetadata(NamedTuple):
    """A topic, as the latest metadata describes it."""

    topic_id: bytes
    name: str
    partitions: tuple[LeaderAndEpoch, ...]
    max_batch_bytes: int
    append_time: bool
    """The leader replaces the records' timestamps with the time of the append."""
    compacted: bool = False
    """Every record must have a key."""
    lineage: TopicLineage = NO_LINEAGE
    delete_retention_ms: int = 0
    lacking_replicas: frozenset[int] = frozenset()
    """The partitions that refuse writes, because they have too few in-sync replicas."""
    key_index: bool = False
    tombstones_wait: bool = False
    """Tombstones also wait for groups, since nobody has named `delete_retention_ms`."""
    default_retention: DefaultRetention = NO_DEFAULT_RETENTION


class MetadataCatalog:
    """The client's copy of the cluster's metadata. An answer costs time for its own topics only."""

    def __init__(self, address_of: NodeAddressOf = as_advertised) -> None:
        self.address_of = address_of
        self.version = 0
        """The highest version of any answer. A topic may be known only as of a lower one."""
        self.cluster_id = ""
        self.brokers: dict[int, str] = {}
        """The address of each broker by node id, including fenced ones."""
        self.controller: int | None = None
        """The controller's node id, if one is known."""
        self.live: tuple[str, ...] = ()
        """The addresses of the brokers that are not fenced."""
        self._fenced: frozenset[int] = frozenset()
        self.topics: dict[str, CachedTopicMetadata] = {}
        self._names: dict[bytes, str] = {}
        """The name of each of `topics`, by its id."""
        self._versions: dict[str, int] = {}
        """For each name that was asked for, the version of the answer, also if no topic had the name."""
        self._listed_version = 0
        """The version of the last answer about all topics. It holds for the names that are not in `_versions`."""
        self.denied: set[str] = set()
        """Names that were asked for, and that this user may not see. There may be such topics."""
        self._node_epochs: dict[int, int] = {}
        self._described: dict[str, topic_service_pb2.Topic] = {}
        """The last description of each of `topics`, which has the in-sync replicas."""
        self._racks: dict[int, str] = {}
        """The racks of the brokers that are neither fenced nor about to stop, and have an address for this client."""

    def clear(self) -> None:
        """Forget the cluster: versions and epochs of the next one begin anew."""
        self.version, self.cluster_id, self.controller = 0, "", None
        self.brokers, self.live, self._fenced = {}, (), frozenset()
        self.topics, self._names, self.denied = {}, {}, set()
        self._versions, self._listed_version = {}, 0
        self._described, self._racks, self._node_epochs = {}, {}, {}

    def is_contradicted_by(self, metadata: cluster_service_pb2.ClusterMetadata) -> bool:
        """Whether metadata that is no older shows another history, because the cluster was rolled back and went on.

        Such metadata has a lower leader epoch, or a broker registration at a version at which this client saw none.
        """
        # A node epoch is the metadata version at which the broker registered. So an epoch that differs from the known
        # one, and is not above the version of the last metadata, should have been in that metadata.
        is_rewritten = any(
            self._node_epochs.get(broker.node_id, broker.node_epoch) != broker.node_epoch <= self.version
            for broker in metadata.brokers
        )
        version = metadata.metadata_version
        no_older = (topic for topic in metadata.topics if version >= self._versions.get(topic.name, 0))
        return (is_rewritten and version >= self.version) or any(map(self._has_lower_epoch, no_older))

    def _has_lower_epoch(self, topic: topic_service_pb2.Topic) -> bool:
        # `self.topics` is not used here: its epochs may come from leader hints, which can be newer than any metadata.
        last = self._described.get(topic.name)
        if last is None or last == topic or last.topic_id != topic.topic_id:
            return False
        pairs = zip(topic.partitions, last.partitions, strict=False)
        return any(new.leader_epoch < old.leader_epoch for new, old in pairs)

    def learn(self, metadata: cluster_service_pb2.ClusterMetadata, names: Iterable[str] | None) -> list[str]:
        """Store the answer about the topics in `names`, or about all topics for None.

        Return the names for which it was stored, changed or not: those about which no newer answer has come.
        """
        version = metadata.metadata_version
        if version >= self.version:
            self._learn_brokers(metadata)
        if version < self._listed_version:
            return []
        received, denied = {topic.name: topic for topic in metadata.topics}, set(metadata.denied_topics)
        if names is None:
            names, self._listed_version = dict.fromkeys((*self.topics, *received)), version
        stored = [name for name in names if self._versions.get(name, 0) <= version]
        for name in stored:
            self._versions[name] = version
            self._store(name, received.get(name))
        self.denied.difference_update(stored)
        self.denied.update(denied.intersection(stored))
        return stored

    def _learn_brokers(self, metadata: cluster_service_pb2.ClusterMetadata) -> None:
        self.version, self.cluster_id = metadata.metadata_version, metadata.cluster_id
        self.controller = metadata.controller if metadata.HasField("controller") else None
        self.brokers = {one.node_id: self.address_of(one.node_id, one.host, one.port) for one in metadata.brokers}
        self.live = tuple(self.brokers[broker.node_id] for broker in metadata.brokers if not broker.fenced)
        self._fenced = frozenset(broker.node_id for broker in metadata.brokers if broker.fenced)
        self._racks = {broker.node_id: broker.rack for broker in metadata.brokers if _is_usable(broker)}
        self._node_epochs = {broker.node_id: broker.node_epoch for broker in metadata.brokers}

    def _store(self, name: str, topic: topic_service_pb2.Topic | None) -> None:
        """Store the topic that has this name, or that none has it."""
        last = self._described.pop(name, None)
        if last is not None:
            self._names.pop(last.topic_id, None)
        if topic is None:
            self.topics.pop(name, None)
            return
        # An equal description is replaced too, since it keeps the whole of its answer in memory.
        self._described[name], self._names[topic.topic_id] = topic, name
        if last is None or last != topic:
            self.topics[name] = self._merged(topic)

    def learn_leader(self, topic_id: bytes, partition: int, metadata: Mapping[str, str]) -> bool:
        """Store the leader hint from the metadata of a NOT_LEADER error. Return whether it was new.

        The hint has `leader` and `leader_epoch`, and perhaps `host` and `port`.
        """
        try:
            hint = LeaderAndEpoch(int(metadata["leader"]), int(metadata["leader_epoch"]))
        except KeyError, ValueError:
            return False
        topic = self.topic_of(topic_id)
        if topic is None or partition >= len(topic.partitions):
            return False
        if hint.leader < 0 or hint.leader_epoch <= topic.partitions[partition].leader_epoch:
            return False
        if metadata.get("host") and metadata.get("port"):
            self.brokers[hint.leader] = self.address_of(hint.leader, metadata["host"], metadata["port"])
        partitions = (*topic.partitions[:partition], hint, *topic.partitions[partition + 1 :])
        self.topics[topic.name] = topic._replace(partitions=partitions)
        return True

    def topic_of(self, topic_id: bytes) -> CachedTopicMetadata | None:
        """Return the topic with this id."""
        name = self._names.get(topic_id)
        return None if name is None else self.topics[name]

    def broker_state(self) -> object:
        """Return a value that changes whenever a partition may be reached elsewhere although its topic is the same."""
        return dict(self.brokers), self._fenced, self._racks

    def leader_address(self, leadership: LeaderAndEpoch) -> str | None:
        """Return the leader's address, if there is a leader and its address is known."""
        return self.brokers.get(leadership.leader)

    def followers_in(self, rack: str, topic: str, partition: int) -> list[str]:
        """Return the addresses of a partition's in-sync followers in a rack; none if the leader is there too."""
        leader = self.topics[topic].partitions[partition].leader
        if leader not in self.brokers or self._racks.get(leader) == rack:
            return []
        isr = self._described[topic].partitions[partition].isr
        near = [node_id for node_id in isr if self._racks.get(node_id) == rack]
        return [self.brokers[node_id] for node_id in near if self.callee_at(self.brokers[node_id]) == node_id]

    def one_address_error(self) -> InvalidRequestError | None:
        """Return an error if all nodes advertise the same address, for a client that must reach each node."""
        if len(self.live) < 2 or len(set(self.brokers.values())) > 1:
            return None
        return only_one_address(self.live[0], len(self.brokers))

    def shared_addresses(self) -> set[str]:
        """Return the addresses that several live nodes advertise."""
        return {address for address, nodes in Counter(self.live).items() if nodes > 1}

    def check_own_addresses(self) -> None:
        """Raise the error of `one_address_error`, if there is one."""
        if (error := self.one_address_error()) is not None:
            raise error

    def node_at(self, address: str) -> int | None:
        """Return the node that advertises this address, unless it is fenced: then nobody can reach it."""
        if address not in self.live:
            return None
        return next((node_id for node_id, advertised in self.brokers.items() if advertised == address), None)

    def callee_at(self, address: str) -> int | None:
        """Return the node that has this address, or None if none or several do. Live nodes go before fenced ones."""
        nodes = [node_id for node_id, advertised in self.brokers.items() if advertised == address]
        nodes = [node_id for node_id in nodes if node_id not in self._fenced] or nodes
        return nodes[0] if len(nodes) == 1 else None

    def advertiser(self, address: str) -> AdvertisedBroker | None:
        """Return the node that advertises this address. A live one comes before a fenced one that had it."""
        live = self.node_at(address)
        node_id = live or next((node_id for node_id, known in self.brokers.items() if known == address), None)
        if node_id is None:
            return None
        return AdvertisedBroker(node_id, is_fenced=node_id in self._fenced, has_controller=self.controller is not None)

    def _merged(self, topic: topic_service_pb2.Topic) -> CachedTopicMetadata:
        """Convert a topic for the cache. A partition keeps its cached leader if that has the higher epoch."""
        fresh = tuple(
            LeaderAndEpoch(p.leader if p.HasField("leader") else NO_LEADER, p.leader_epoch) for p in topic.partitions
        )
        known = self.topics.get(topic.name)
        if known is not None and known.topic_id == topic.topic_id:
            kept = known.partitions[: len(fresh)]
            merged = tuple(
                old if old.leader_epoch > new.leader_epoch else new for old, new in zip(kept, fresh, strict=False)
            )
            fresh = merged + fresh[len(merged) :]
        return CachedTopicMetadata(
            topic.topic_id,
            topic.name,
            fresh,
            topic.config.max_batch_bytes,
            topic.config.timestamp_type == common_pb2.TIMESTAMP_TYPE_APPEND,
            topic.config.cleanup_policy in _COMPACTING,
            TopicLineage.parse(topic.lineage),
            topic.config.delete_retention_time.ToMilliseconds(),
            frozenset(p.partition for p in topic.partitions if len(p.isr) < topic.config.min_insync_replicas),
            topic.config.key_index,
            waits_for_groups(topic.config.delete_retention_time.ToMilliseconds(), topic.config.explicit),
            DefaultRetention.of(topic.config.explicit),
        )


def _is_usable(broker: cluster_service_pb2.Broker) -> bool:
    """Whether a consumer may choose this broker. The host ends in .invalid if it lacks the client's listener."""
    return not (broker.fenced or broker.draining or broker.host.endswith(".invalid"))
