"""The keys of a node's configuration file, with their types, defaults and descriptions.

The parser (`config`) checks files against this list, and the manual's table of settings is generated from it. The keys
of the table [limits] are not here: they are the fields of `config.NodeLimits`.
"""

from typing import NamedTuple


class ConfigKey(NamedTuple):
    """A key of the configuration file. Its texts are Markdown, with links from the root of the repository."""

    name: str
    """The key's name with its table, as in `listen.client`."""
    kind: type
    default: str
    meaning: str


KEYS = (
    ConfigKey("node_id", int, "required", "Number of the node, 1 or more; never changes."),
    ConfigKey(
        "data_dir", str, "required", "Directory for all data of the node; relative to this file, if it is not absolute."
    ),
    ConfigKey(
        "listen.client",
        str,
        "required",
        "Address for Penstock's clients; IPv6 as `[::1]:9092`. For every listener, `[::]` is all addresses of IPv6 "
        "and IPv4, also on a machine without IPv6.",
    ),
    ConfigKey("listen.peer", str, "required", "Address for the other nodes."),
    ConfigKey(
        "listen.kafka",
        str,
        "none",
        "Address for Kafka's clients. gRPC clients may use it for their first contact: their connections are passed"
        " on to `listen.client`.",
    ),
    ConfigKey(
        "listen.schemas", str, "none", "Address for the [schema registry](docs/operations/schema-registry.md) by HTTP."
    ),
    ConfigKey("listen.metrics", str, "none", "Address for [metrics](docs/metrics.md) and health by HTTP."),
    ConfigKey("listen.console", str, "none", "Address for the [web console](docs/console.md)."),
    ConfigKey(
        "advertise.client", str, "`listen.client`", "Address that clients connect to, if it differs (NAT, containers)."
    ),
    ConfigKey("advertise.peer", str, "`listen.peer`", "Address that other nodes connect to."),
    ConfigKey("advertise.kafka", str, "`listen.kafka`", "Address that Kafka's clients connect to."),
    ConfigKey("advertise.console", str, "none", "Address at which browsers find the console behind a proxy."),
    ConfigKey(
        "listeners.NAME.listen.client",
        str,
        "none",
        "Address for Penstock's clients in [another network](docs/operations/addresses.md#several-networks).",
    ),
    ConfigKey("listeners.NAME.listen.kafka", str, "none", "Address for Kafka's clients in that network."),
    ConfigKey("listeners.NAME.advertise.client", str, "its `listen.client`", "Address that these clients connect to."),
    ConfigKey("listeners.NAME.advertise.kafka", str, "its `listen.kafka`", "The same for Kafka's clients."),
    ConfigKey(
        "voters",
        dict,
        "required",
        "Peer addresses of the 1, 3 or 5 voters by node id; the same on every node of a new cluster. Later they "
        "[can change](docs/operations/moving-partitions.md#voters), and the file says only [where to look for "
        "them](docs/operations/addresses.md).",
    ),
    ConfigKey(
        "machine",
        str,
        "none",
        "Name of the node's [machine](docs/operations/large-machines.md), if machines run several nodes. Two replicas "
        "of a partition, or two voters, are never put on one.",
    ),
    ConfigKey("rack", str, "none", "The replicas of a partition are spread over racks."),
    ConfigKey(
        "durability",
        str,
        "`commit`",
        "When an append [counts as durable](docs/operations/configuration.md#durability): `commit`, `interval` or "
        "`os`.",
    ),
    ConfigKey(
        "grpc_library",
        str,
        "`nghttp2`",
        "[What serves gRPC](docs/operations/configuration.md#grpc) and calls other nodes: `nghttp2` or `grpcio`. "
        "A node that lacks the first uses the library `h2` in its place, with the same limits.",
    ),
    ConfigKey("log_level", str, "`info`", "`debug`, `info`, `warning`, `error`."),
    ConfigKey(
        "log_format",
        str,
        "`logfmt`",
        "`json`: an object in each line, with `time`, `level`, `node`, `logger`, `message`, and `exception` for a "
        "traceback.",
    ),
    ConfigKey(
        "peer_override",
        dict,
        "none",
        "Addresses to connect to instead of the advertised ones, by node id; for tests with proxies.",
    ),
    ConfigKey(
        "kafka.auto_create_topics",
        bool,
        "`false`",
        "Create the topics that Kafka's clients name, [as Kafka does](docs/kafka.md#moving-a-program); the same on "
        "every node.",
    ),
    ConfigKey(
        "kafka.read_from_followers",
        bool,
        "`false`",
        "Send Kafka's consumers to [a replica in their `client.rack`](docs/operations/nearest-replica.md); the same on "
        "every node.",
    ),
    ConfigKey(
        "topic_defaults.partitions",
        int,
        "`1`",
        "Partitions of a [new topic](docs/operations/configuration.md#defaults-for-new-topics) that "
        "names none; this table is the same on every node.",
    ),
    ConfigKey(
        "topic_defaults.replication_factor",
        int,
        "`3`, or the number of machines",
        "Replicas of each partition of a new topic.",
    ),
    ConfigKey(
        "topic_defaults.min_insync_replicas",
        int,
        "`2` from three replicas on, else `1`",
        "That setting of a new topic; at most its number of replicas.",
    ),
    ConfigKey(
        "topic_defaults.retention_ms",
        int,
        "for ever",
        "That setting of a new topic, if its `cleanup_policy` deletes and it has no `key_index`.",
    ),
    ConfigKey("topic_defaults.retention_bytes", int, "no limit", "The same for the size of each partition."),
    ConfigKey("topic_defaults.max_batch_bytes", int, "that of topics", "That setting of a new topic."),
    ConfigKey(
        "tier.location",
        str,
        "none",
        "Where backups keep the [old records](docs/operations/tiered-storage.md) of topics with `remote_storage`: "
        "`s3://BUCKET/PREFIX`, or the absolute path of a shared folder; the same on every node.",
    ),
    ConfigKey(
        "security.tls",
        dict,
        "none",
        "Table with the certificates for the [encryption](docs/security.md#encryption) of clients.",
    ),
    ConfigKey("security.peer_tls", dict, "none", "Table with the certificates for the encryption between nodes."),
    ConfigKey(
        "security.access_control",
        str,
        '`"off"`',
        '`"on"`: users may do only what [is granted](docs/security.md). `"report"`: the audit log says what would '
        "be refused.",
    ),
    ConfigKey(
        "security.require_login",
        bool,
        "`false`",
        "`true`: [callers without a login](docs/security.md#callers-without-a-login) are refused, whatever the ACLs "
        "allow, and users cannot make tokens that outlast their password or JSON Web Token. It needs access control. "
        "Set it in every new cluster.",
    ),
    ConfigKey("security.administrators", list, "`[]`", "Users who may do everything."),
    ConfigKey(
        "security.certificate_names",
        list,
        '`["DEFAULT"]`',
        "[Names](docs/security.md#users) of users with certificates.",
    ),
    ConfigKey(
        "security.sasl_mechanisms",
        list,
        "all",
        "What Kafka's clients [log in](docs/kafka.md#users-and-passwords) with: a list of `SCRAM-SHA-256`, "
        "`SCRAM-SHA-512`, `PLAIN`, `OAUTHBEARER`.",
    ),
    ConfigKey(
        "security.jwt",
        dict,
        "none",
        "Table for the [tokens of an identity provider](docs/security.md#users): `keys`, `issuer`, `audience`, "
        "`audience_claim`, `user_claim`, `user_prefix`.",
    ),
    ConfigKey(
        "security.audit_log",
        str,
        "`audit.log`, with access control",
        "File of the [audit log](docs/security.md#the-audit-log), relative to the data directory.",
    ),
    ConfigKey(
        "security.allow_insecure_listen",
        bool,
        "`false`",
        "`true`: the node also listens [beyond loopback](docs/security.md#beyond-loopback) without TLS or without "
        "logins. Set it only on a network that you trust.",
    ),
)


def kinds(table: str = "") -> dict[str, type]:
    """Return the types of a table's keys; by default, of the keys and tables at the top of the file."""
    prefix = table and f"{table}."
    within = [(key.name.removeprefix(prefix), key.kind) for key in KEYS if key.name.startswith(prefix)]
    return {name.partition(".")[0]: dict if "." in name else kind for name, kind in within}
