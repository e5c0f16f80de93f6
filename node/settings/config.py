"""The node's configuration file (TOML): its keys, their defaults, and precise errors for everything else.

Owns every setting of a node. Never reads environment variables and never guesses: an unknown key is refused, and the
error names the closest known key. The reference for users is docs/operations/configuration.md.
"""

import difflib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, NamedTuple

from penstock.node.settings.access import AccessSettings, read_settings
from penstock.node.settings.keys import kinds
from penstock.node.settings.tls import ClientTlsSettings, PeerTlsSettings, client_tls, peer_tls
from penstock.node.settings.topic_defaults import TopicDefaults
from penstock.protocol.address import Address
from penstock.protocol.limits import (
    MAX_LISTENER_NAME,
    MAX_LISTENERS,
    MAX_PARTITIONS_PER_TOPIC,
    MAX_REQUEST_OBJECTS,
    MAX_TRANSACTION_TIMEOUT_MS,
    MAX_TRANSACTIONAL_IDS,
    TRANSACTION_TIMEOUT_CEILING_MS,
)
from penstock.protocol.text_files import FileError, read_toml

JOURNAL_BYTES = (1024 * 1024, 64 * 1024 * 1024)
"""Range of store_journal_bytes. A start reads the whole journal."""


class ConfigError(Exception):
    """The file cannot be used. The message names the file, the key and the problem."""


Endpoint = Address
"""An address in the settings."""


@dataclass(frozen=True, slots=True)
class NodeLimits:
    """Limits and times, which can be set in the table [limits]. Times in ms, sizes in bytes.

    The fields' docstrings are copied into the manual. They are Markdown, with links from the root of the repository.
    """

    heartbeat_interval_ms: int = 300
    """Time between two heartbeats from a node to the controller."""
    session_timeout_ms: int = 3_000
    """A node that is silent for this long is fenced, and stops serving by itself. The value must be at least 3
    heartbeat intervals."""
    election_timeout_min_ms: int = 1_000
    """Shortest time that a voter waits for a silent controller before it starts an election; must be above 150. A
    controller whose process ends is replaced at once."""
    election_timeout_max_ms: int = 2_000
    """Longest time that a voter waits for a silent controller before it starts an election."""
    preferred_leader_delay_ms: int = 10_000
    """How long a preferred replica must be in sync before it becomes the leader again. The delay doubles each time that
    the replica fails again soon after (rule 72)."""
    replica_lag_max_ms: int = 3_000
    """A follower that has not reached the end of the log within this time is removed from the in-sync replicas (rule
    29)."""
    produce_timeout_max_ms: int = 30_000
    """Longest wait for the in-sync replicas before a write is answered with `OUTCOME_UNKNOWN`."""
    produce_stream_bytes: int = 32 * 1024 * 1024
    """Most bytes of unanswered batches in one Produce stream. Above this, the node stops reading from the stream."""
    produce_node_bytes: int = 64 * 1024 * 1024
    """Most bytes of unanswered records from all clients. Above this, the node stops reading from them. The same amount
    again may wait from Kafka's clients, and from `Publish` calls that other nodes forward. Large requests [wait
    earlier](docs/performance.md#overload). Set it to at least what the disks write in a second. A higher value also
    raises the [memory for gRPC requests](docs/operations/sizing.md#memory) that are arriving."""
    consume_response_bytes: int = 1024 * 1024
    """Size of a response to a consumer that does not specify one."""
    replication_credit_bytes: int = 8 * 1024 * 1024
    """Most bytes in flight from a leader to a follower."""
    tail_cache_bytes: int = 64 * 1024 * 1024
    """Memory for the cache of the latest batches."""
    copy_bytes_per_second: int = 32 * 1024 * 1024
    """How fast a node sends old records to nodes that [get a partition](docs/operations/moving-partitions.md); 0: no
    limit."""
    producer_expiry_ms: int = 86_400_000
    """Minimum time for which an idle producer, or a `request_id` of `Publish`, is remembered."""
    fsync_interval_ms: int = 100
    """Longest time between two fsyncs on a node whose `durability` is `interval`."""
    store_bytes: int = 0
    """Size of the store above which appends are refused; 0: the size of the file system minus a reserve."""
    store_reserve_bytes: int = 256 * 1024 * 1024
    """Space on the file system that new records leave free; at most an eighth of it. A full node may use half of it for
    groups, queues and transactions."""
    store_ballast_bytes: int = 64 * 1024 * 1024
    """Space allocated in advance, so that deleting works on a full disk; at most an eighth of the file system or of
    `store_bytes`. The [ballast](docs/operations/disks.md#full-disks) also has room for the journal's batches, and for
    the reserve from which groups, queues and transactions go on."""
    store_watermark_percent: int = 85
    """Percentage of its capacity at which a store counts as nearly full; 11 to 94."""
    store_map_bytes: int = 0
    """A further limit like `store_bytes`; 0: none. It reserves no address space, and you can remove it from your
    files."""
    compaction_interval_ms: int = 15_000
    """How often a node checks which logs need compaction."""
    compaction_key_bytes: int = 160 * 1024 * 1024
    """Memory for the keys of a compaction; a node runs one at a time. A key of any length takes 30 bytes. A log with
    more keys is compacted in several passes."""
    internal_compaction_bytes: int = 1024 * 1024
    """An internal topic's log is compacted only when at least this many bytes of it are uncompacted."""
    offsets_topic_partitions: int = 16
    """Partitions of the internal topic `__offsets`. The first consumer group creates the topic, with the controller's
    value. The number never changes later."""
    offsets_retention_ms: int = 0
    """How long the offsets of a consumer group without members [are
    kept](docs/operations/groups.md#how-long-offsets-are-kept); 0: as long as their topic."""
    transactions_topic_partitions: int = 16
    """Partitions of the internal topic `__transactions`. The first transactional producer creates the topic, with the
    controller's value. The number never changes later."""
    transactional_id_expiry_ms: int = 604_800_000
    """How long a transactional id that is not used is remembered (7 days), unless it must [make
    room](docs/operations/limits.md#transactional-ids)."""
    group_session_timeout_min_ms: int = 1_000
    """Shortest session timeout that a group member may request."""
    group_session_timeout_max_ms: int = 1_800_000
    """Longest session timeout that a group member may request."""
    slow_commit_ms: int = 250
    """Disk commits that take at least this long count towards the [warning](docs/operations/monitoring.md#problems)
    `DISK_SLOW`."""
    slow_loop_ms: int = 100
    """A node whose event loop mostly runs this late gets the warning `BROKER_OVERLOADED`."""
    shutdown_grace_ms: int = 5_000
    """How long a stopping node waits for its leaderships to move to other nodes."""
    kafka_connections: int = 4_000
    """Most connections of Kafka's clients; further ones are closed, unless their user is below its share."""
    quiet_connections: int = 6_000
    """With access control: most connections of gRPC that have [made no call yet](docs/security.md#connections), and at
    most half of the open-file limit. They take [memory](docs/operations/sizing.md#under-a-flood)."""
    subscribers: int = 100
    """Most streams of [`Subscribe`](docs/protocol/consuming.md#subscribe), plus a headroom for other users."""
    store_journal_bytes: int = JOURNAL_BYTES[1]
    """Size to which the store's journal grows, from 1048576 to this default; at most a sixteenth of the file system or
    of `store_bytes`. A smaller one needs less disk and memory, but more checkpoints. A journal that is larger already
    stays so."""
    transactional_ids: int = MAX_TRANSACTIONAL_IDS
    """Most transactional ids in the cluster; each partition of `__transactions` takes an equal share."""
    transactional_id_keep_ms: int = 14_400_000
    """A transactional id that was used within this time (4 hours) is not evicted to make room for another."""
    transaction_max_timeout_ms: int = MAX_TRANSACTION_TIMEOUT_MS
    """Longest timeout that a transactional producer may ask for (15 minutes); Kafka's `transaction.max.timeout.ms`. At
    most 2147483647. Set the same value on all nodes. Readers of committed records wait this long for a producer that
    has died."""
    queues_topic_partitions: int = 16
    """Partitions of the internal topic `__queues`. The first queue creates the topic, with the controller's value. The
    number never changes later."""
    queue_cache_bytes: int = 128 * 1024 * 1024
    """Memory for the contents of jobs, in all queues that the node coordinates. What does not fit is read again."""
    queue_open_jobs: int = 2_000_000
    """Most [open jobs](docs/operations/limits.md) in all queues that the node coordinates."""
    request_objects: int = MAX_REQUEST_OBJECTS
    """Most records, headers and other items in a gRPC request; what is inside a batch does not count. Each takes
    memory, and time on the event loop."""
    response_node_bytes: int = 320 * 1024 * 1024
    """Memory for responses that wait for gRPC clients, except subscribers; a response counts three times its size.
    Above this, consumers wait for their turn, and clients that read nothing for 4 s lose their calls."""
    store_check_interval_ms: int = 604_800_000
    """A node [reads all its records](docs/operations/damage.md) at least once in this time (7 days); 0: never."""
    client_ping_timeout_ms: int = 12_000
    """A gRPC client that does not answer a ping for this long loses its connection. Raise it behind a
    [proxy](docs/operations/proxies.md#the-nodes)."""
    client_tcp_timeout_ms: int = 5_000
    """A gRPC client whose machine accepts none of the data sent to it for this long loses its connection (Linux). Raise
    it behind a proxy."""
    shutdown_delay_ms: int = 0
    """How long a stopping node goes on serving after it has reported that it is not ready, so that a proxy can send
    calls elsewhere."""
    tier_cache_bytes: int = 64 * 1024 * 1024
    """Memory for records that are read from [tiers](docs/operations/tiered-storage.md)."""
    tier_unsaved_ms: int = 1_800_000
    """The cluster is not healthy when new records of a tiered topic wait this long for a backup (30 minutes)."""


class NamedListener(NamedTuple):
    """A table [listeners.NAME]. Both mappings have the same keys: "client", "kafka" or both."""

    listen: Mapping[str, Endpoint]
    advertise: Mapping[str, Endpoint]


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """All settings of one node."""

    node_id: int
    data_dir: Path
    client_listen: Endpoint
    peer_listen: Endpoint
    client_advertise: Endpoint
    peer_advertise: Endpoint
    voters: Mapping[int, Endpoint]
    peer_override: Mapping[int, Endpoint] = field(default_factory=dict)
    """Addresses to connect to instead of the advertised ones. Used by the chaos suite's proxies."""
    rack: str = ""
    durability: str = "commit"
    log_level: str = "info"
    log_format: str = "logfmt"
    limits: NodeLimits = NodeLimits()
    kafka_listen: Endpoint | None = None
    """Where Kafka's clients connect. gRPC connections are passed on to `client_listen`. None disables it."""
    kafka_advertise: Endpoint | None = None
    kafka_auto_create_topics: bool = False
    """Whether a topic is created when a Kafka client asks for its metadata."""
    topic_defaults: TopicDefaults = field(default_factory=TopicDefaults)
    schemas_listen: Endpoint | None = None
    """The address of the schema registry's HTTP API. None disables it."""
    metrics_listen: Endpoint | None = None
    """The address at which metrics and health are served by HTTP. None disables it."""
    console_listen: Endpoint | None = None
    """The address of the web console. None disables it."""
    console_advertise: Endpoint | None = None
    """The address at which browsers find the console, if a proxy is in front of it."""
    access: AccessSettings = field(default_factory=AccessSettings)
    tls: ClientTlsSettings | None = None
    """The TLS settings of all listeners for clients, or None for plaintext."""
    peer_tls: PeerTlsSettings | None = None
    """The TLS settings between nodes, or None for plaintext."""
    machine: str = ""
    """The name of the node's machine. If it is empty, the node counts as a machine of its own."""
    grpc_library: str = "nghttp2"
    listeners: Mapping[str, NamedListener] = field(default_factory=dict)
    """Further ports for clients in other networks, by name. No other listener has one of their port numbers."""
    kafka_read_from_followers: bool = False
    """Whether a leader sends Kafka's consumers to a follower in the rack that they name."""
    tier_location: str = ""
    """The folder or bucket from which the node reads records that have left its disk. It is empty if there is none."""
    allow_insecure_listen: bool = False
    """Whether other machines may reach ports that lack TLS or logins."""

    def listen_addresses(self) -> dict[str, Endpoint]:
        """Return all addresses at which the node listens, by their keys, such as `listen.client`."""
        main = {
            "listen.client": self.client_listen,
            "listen.peer": self.peer_listen,
            "listen.kafka": self.kafka_listen,
            "listen.schemas": self.schemas_listen,
            "listen.metrics": self.metrics_listen,
            "listen.console": self.console_listen,
        }
        return {key: address for key, address in main.items() if address is not None} | {
            listener_key(name, protocol): address
            for name, listener in self.listeners.items()
            for protocol, address in listener.listen.items()
        }

    def lacks_tls(self, key: str) -> bool:
        """Return whether the port with this key of `listen_addresses` serves callers without TLS."""
        tls = self.peer_tls if key == "listen.peer" else self.tls
        return tls is None or tls.plaintext

    def lacks_logins(self, key: str) -> bool:
        """Return whether a port serves all who reach it. For the peers' port, TLS alone decides that."""
        if key == "listen.peer" or self._requires_certificate(key):
            return False
        return self.access.mode != "on" or (key == "listen.metrics" and not self.guards_metrics)

    def _requires_certificate(self, key: str) -> bool:
        return self.tls is not None and self.tls.requires_certificate(is_grpc=key.endswith(".client"))

    @property
    def guards_metrics(self) -> bool:
        """Whether `/metrics` is only for users who may describe the cluster. It names the topics of all users."""
        if self.access.mode == "off" or self.metrics_listen is None:
            return False
        is_exposed = not (self.metrics_listen.is_loopback or self._requires_certificate("listen.metrics"))
        return self.access.require_login or (is_exposed and not self.allow_insecure_listen)

    def named_addresses(self, protocol: str) -> dict[str, Endpoint]:
        """Return where the named listeners listen for "client" or "kafka", by name."""
        return {name: one.listen[protocol] for name, one in self.listeners.items() if protocol in one.listen}

    @property
    def store_dir(self) -> Path:
        """The directory of the partition data."""
        return self.data_dir / "store"

    @property
    def raft_dir(self) -> Path:
        """The directory of the metadata journal."""
        return self.data_dir / "raft"


def listener_key(name: str, protocol: str) -> str:
    """Return the key of a named listener's address."""
    return f"listeners.{name}.listen.{protocol}"


SHORTEST_ELECTION_TIMEOUT_MS = 150
"""The time of three Raft heartbeats."""
_MACHINE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]{0,254}")
_LISTENER_NAME = re.compile(rf"[A-Za-z0-9_-]{{1,{MAX_LISTENER_NAME}}}")
_MAY_BE_ZERO = {
    "offsets_retention_ms",
    "store_bytes",
    "store_map_bytes",
    "copy_bytes_per_second",
    "store_check_interval_ms",
    "shutdown_delay_ms",
}
_DAY_MS = 86_400_000
_HIGHEST = {
    "offsets_topic_partitions": MAX_PARTITIONS_PER_TOPIC,
    "transactions_topic_partitions": MAX_PARTITIONS_PER_TOPIC,
    "queues_topic_partitions": MAX_PARTITIONS_PER_TOPIC,
    "transaction_max_timeout_ms": TRANSACTION_TIMEOUT_CEILING_MS,
    "client_ping_timeout_ms": _DAY_MS,
    "client_tcp_timeout_ms": _DAY_MS,
    "shutdown_delay_ms": _DAY_MS,
}
DURABILITIES = ("commit", "interval", "os")
GRPC_LIBRARIES = ("nghttp2", "grpcio")
LOG_LEVELS = ("debug", "info", "warning", "error")
LOG_FORMATS = ("logfmt", "json")


class _ConfigFileReader:
    """The reader of one file. Every error names the file and the key."""

    def __init__(self, path: Path, table: dict[str, Any]) -> None:
        self.path = path
        self.table = table

    def problem(self, key: str, text: str) -> ConfigError:
        return ConfigError(f"{self.path}: {key}: {text}")

    def known(self, table: Mapping[str, Any], names: Mapping[str, type], prefix: str = "") -> None:
        for key, value in table.items():
            if key not in names:
                near = difflib.get_close_matches(key, names, 1)
                hint = f"; did you mean {prefix}{near[0]}?" if near else f"; known here: {', '.join(sorted(names))}"
                raise self.problem(prefix + key, "no such setting" + hint)
            if not isinstance(value, names[key]) or (names[key] is int and isinstance(value, bool)):
                raise self.problem(prefix + key, f"must be {_words(names[key])}, not {value!r}")

    def required(self, key: str) -> Any:
        if key not in self.table:
            raise self.problem(key, "is required and missing")
        return self.table[key]

    def choice(self, key: str, choices: tuple[str, ...]) -> str:
        value = str(self.table.get(key, choices[0]))
        if value not in choices:
            raise self.problem(key, f"is {value!r}, not one of {', '.join(choices)}")
        return value

    def endpoint(self, key: str, text: str) -> Endpoint:
        try:
            return Endpoint.parse(text)
        except ValueError as error:
            raise self.problem(key, str(error)) from error

    def listeners(self, section: str) -> dict[str, Endpoint]:
        return self.addresses(self.table.get(section, {}), kinds(section), section)

    def addresses(self, table: Mapping[str, Any], names: Mapping[str, type], section: str) -> dict[str, Endpoint]:
        self.known(table, names, f"{section}.")
        return {name: self.endpoint(f"{section}.{name}", text) for name, text in table.items()}

    def named_listeners(self) -> dict[str, NamedListener]:
        tables = self.table.get("listeners", {})
        if len(tables) > MAX_LISTENERS:
            raise self.problem("listeners", f"has {len(tables)} listeners, the limit is {MAX_LISTENERS}")
        self.known(tables, dict.fromkeys(tables, dict), "listeners.")
        for name in tables:
            if not _LISTENER_NAME.fullmatch(name):
                text = f"a name has 1 to {MAX_LISTENER_NAME} letters, digits, _ and -, unlike {name!r}"
                raise self.problem("listeners", text)
        return {name: self.named_listener(f"listeners.{name}", table) for name, table in tables.items()}

    def named_listener(self, key: str, table: Mapping[str, Any]) -> NamedListener:
        self.known(table, kinds("listeners.NAME"), f"{key}.")
        listen, advertise = (
            self.addresses(table.get(part, {}), kinds(f"listeners.NAME.{part}"), f"{key}.{part}")
            for part in ("listen", "advertise")
        )
        if only_advertised := sorted(advertise.keys() - listen.keys()):
            raise self.problem(
                f"{key}.advertise.{only_advertised[0]}", f"has no effect without {key}.listen.{only_advertised[0]}"
            )
        if not listen:
            raise self.problem(f"{key}.listen", "needs `client`, `kafka` or both")
        return NamedListener(listen, listen | advertise)

    def by_node(self, section: str) -> dict[int, Endpoint]:
        result = {}
        for key, text in self.table.get(section, {}).items():
            if not key.isdecimal() or int(key) < 1:
                raise self.problem(f"{section}.{key}", "must be a node id, which is a whole number from 1")
            if not isinstance(text, str):
                raise self.problem(f"{section}.{key}", f"must be a string, not {text!r}")
            result[int(key)] = self.endpoint(f"{section}.{key}", text)
        return result

    def limits(self) -> NodeLimits:
        table = self.table.get("limits", {})
        self.known(table, {f.name: int for f in fields(NodeLimits)}, "limits.")
        for key, value in table.items():
            if value < 0 or (value == 0 and key not in _MAY_BE_ZERO):
                raise self.problem(f"limits.{key}", f"must be above 0, not {value}")
        limits = NodeLimits(**table)
        if limits.election_timeout_max_ms <= limits.election_timeout_min_ms:
            raise self.problem("limits.election_timeout_max_ms", "must be above election_timeout_min_ms")
        if limits.election_timeout_min_ms <= SHORTEST_ELECTION_TIMEOUT_MS:
            text = f"must be above {SHORTEST_ELECTION_TIMEOUT_MS}, not {limits.election_timeout_min_ms}"
            raise self.problem("limits.election_timeout_min_ms", text)
        if limits.session_timeout_ms < 3 * limits.heartbeat_interval_ms:
            raise self.problem("limits.session_timeout_ms", "must be at least 3 times heartbeat_interval_ms")
        if limits.group_session_timeout_max_ms < limits.group_session_timeout_min_ms:
            raise self.problem("limits.group_session_timeout_max_ms", "must not be below group_session_timeout_min_ms")
        for key, most in _HIGHEST.items():
            if getattr(limits, key) > most:
                raise self.problem(f"limits.{key}", f"must be at most {most}")
        self.check_store_limits(limits)
        return limits

    def check_store_limits(self, limits: NodeLimits) -> None:
        if not 10 < limits.store_watermark_percent < 95:
            raise self.problem("limits.store_watermark_percent", "must be above 10 and below 95")
        if not JOURNAL_BYTES[0] <= limits.store_journal_bytes <= JOURNAL_BYTES[1]:
            raise self.problem("limits.store_journal_bytes", f"must be from {JOURNAL_BYTES[0]} to {JOURNAL_BYTES[1]}")


def _words(kind: type) -> str:
    return {int: "a whole number", str: "a string", dict: "a table", bool: "true or false", list: "a list"}[kind]


def load(path: Path) -> NodeConfig:
    """Read and check a configuration file. Raises ConfigError."""
    return from_table(path, read_table(path))


def read_table(path: Path) -> dict[str, Any]:
    """Read a configuration file without checking its settings. Raises ConfigError."""
    try:
        return read_toml(path)
    except FileError as error:
        raise ConfigError(f"{path}: {error.problem}") from error


def from_table(path: Path, table: dict[str, Any]) -> NodeConfig:
    """Check the settings of the file at `path`. Raises ConfigError."""
    reader = _ConfigFileReader(path, table)
    reader.known(table, kinds() | {"limits": dict})
    config = _build(reader)
    _check(reader, config)
    return config


def _build(reader: _ConfigFileReader) -> NodeConfig:
    listen = reader.listeners("listen")
    for name in ("client", "peer"):
        if name not in listen:
            raise reader.problem(f"listen.{name}", "is required and missing")
    advertise = listen | reader.listeners("advertise")
    kafka = reader.table.get("kafka", {})
    reader.known(kafka, kinds("kafka"), "kafka.")
    if "kafka" in advertise and "kafka" not in listen:
        raise reader.problem("advertise.kafka", "has no effect without listen.kafka")
    if "console" in advertise and "console" not in listen:
        raise reader.problem("advertise.console", "has no effect without listen.console")
    security = _security(reader)
    return NodeConfig(
        node_id=reader.required("node_id"),
        data_dir=(reader.path.parent / reader.required("data_dir")).resolve(),
        client_listen=listen["client"],
        peer_listen=listen["peer"],
        client_advertise=advertise["client"],
        peer_advertise=advertise["peer"],
        voters=reader.by_node("voters"),
        peer_override=reader.by_node("peer_override"),
        rack=str(reader.table.get("rack", "")),
        machine=reader.table.get("machine", ""),
        durability=reader.choice("durability", DURABILITIES),
        log_level=str(reader.table.get("log_level", "info")),
        log_format=reader.choice("log_format", LOG_FORMATS),
        grpc_library=reader.choice("grpc_library", GRPC_LIBRARIES),
        limits=reader.limits(),
        kafka_listen=listen.get("kafka"),
        kafka_advertise=advertise.get("kafka"),
        kafka_auto_create_topics=kafka.get("auto_create_topics", False),
        kafka_read_from_followers=kafka.get("read_from_followers", False),
        topic_defaults=_topic_defaults(reader),
        tier_location=_tier_location(reader),
        schemas_listen=listen.get("schemas"),
        metrics_listen=listen.get("metrics"),
        console_listen=listen.get("console"),
        console_advertise=advertise.get("console"),
        access=read_settings(security, reader.problem, reader.path.parent),
        tls=client_tls(reader, security),
        peer_tls=peer_tls(reader, security),
        listeners=reader.named_listeners(),
        allow_insecure_listen=security.get("allow_insecure_listen", False),
    )


def _topic_defaults(reader: _ConfigFileReader) -> TopicDefaults:
    table = reader.table.get("topic_defaults", {})
    reader.known(table, kinds("topic_defaults"), "topic_defaults.")
    return TopicDefaults.of(table, reader.problem)


def _tier_location(reader: _ConfigFileReader) -> str:
    tier = reader.table.get("tier", {})
    reader.known(tier, kinds("tier"), "tier.")
    location: str = tier.get("location", "")
    if location and not (location.startswith("s3://") or Path(location).is_absolute()):
        raise reader.problem("tier.location", f"must be s3://BUCKET/PREFIX or an absolute path, not {location!r}")
    return location


def _security(reader: _ConfigFileReader) -> dict[str, Any]:
    security: dict[str, Any] = reader.table.get("security", {})
    reader.known(security, kinds("security"), "security.")
    return security


def _check(reader: _ConfigFileReader, config: NodeConfig) -> None:
    if config.node_id < 1:
        raise reader.problem("node_id", f"must be 1 or more, not {config.node_id}")
    if config.machine and not _MACHINE_NAME.fullmatch(config.machine):
        text = "must be like a host name: up to 255 letters, digits and . _ : -, with a letter or digit first"
        raise reader.problem("machine", f"{text}, not {config.machine!r}")
    if config.log_level not in LOG_LEVELS:
        raise reader.problem("log_level", f"is {config.log_level!r}, not one of {', '.join(LOG_LEVELS)}")
    if len(config.voters) not in {1, 3, 5}:
        raise reader.problem("voters", f"must name 1, 3 or 5 nodes, not {len(config.voters)}")
    _check_addresses(reader, config)


def _check_addresses(reader: _ConfigFileReader, config: NodeConfig) -> None:
    if config.client_listen == config.peer_listen:
        raise reader.problem("listen.peer", "is the same address as listen.client")
    if config.kafka_listen in {config.client_listen, config.peer_listen}:
        text = "needs an address of its own; gRPC clients may use it too, as it passes them on to listen.client"
        raise reader.problem("listen.kafka", text)
    if config.schemas_listen in {config.client_listen, config.peer_listen, config.kafka_listen} - {None}:
        raise reader.problem("listen.schemas", "needs an address of its own")
    taken = {config.client_listen, config.peer_listen, config.kafka_listen, config.schemas_listen}
    if config.metrics_listen in taken - {None}:
        raise reader.problem("listen.metrics", "needs an address of its own")
    if config.console_listen in (taken | {config.metrics_listen}) - {None}:
        raise reader.problem("listen.console", "needs an address of its own")
    _check_named_ports(reader, config)
    if not config.allow_insecure_listen:
        _check_protected(reader, config)
    main = {"client": config.client_advertise, "peer": config.peer_advertise, "kafka": config.kafka_advertise}
    tables = {"": main} | {f"listeners.{name}.": dict(one.advertise) for name, one in config.listeners.items()}
    for prefix, advertised in tables.items():
        for protocol, endpoint in advertised.items():
            if endpoint is not None and endpoint.is_wildcard:
                text = f"{endpoint} is not an address that others can connect to"
                raise reader.problem(f"{prefix}advertise.{protocol}", text)


def _check_named_ports(reader: _ConfigFileReader, config: NodeConfig) -> None:
    """Check the port numbers of named listeners: the number alone tells to which listener a client connected."""
    owners: dict[int, str] = {}
    for key, address in config.listen_addresses().items():
        if owners.setdefault(address.port, key) != key and key.startswith("listeners."):
            raise reader.problem(key, f"needs a port of its own, but {owners[address.port]} has {address.port} too")


def _check_protected(reader: _ConfigFileReader, config: NodeConfig) -> None:
    """Refuse ports that other machines can reach without TLS, or without a login."""
    reachable = {key: address for key, address in config.listen_addresses().items() if not address.is_loopback}
    for key, address in reachable.items():
        missing = {}
        if config.lacks_tls(key):
            missing["TLS"] = f"configure [security.{'peer_tls' if key == 'listen.peer' else 'tls'}]"
        if config.lacks_logins(key):
            missing["a login"] = 'set security.access_control = "on" or security.tls.client_certificates = "required"'
        if missing:
            raise reader.problem(
                key,
                f"{address} is reachable from other machines without {' and without '.join(missing)}; "
                f"{' and '.join(missing.values())}, "
                "or set security.allow_insecure_listen = true on a network that you trust",
            )
