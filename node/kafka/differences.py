"""Every deliberate difference from Kafka that a client can meet, with its reason and what the client must do.

A new refusal, made-up answer or trusted field needs a row here. It stays only if it prevents a lost or doubled record,
if Penstock cannot work otherwise, or if programs of a release rely on it (ADR 98). `make reference` writes the manual's
list from this table, so the texts are Markdown. The suite `programs` tolerates only what a row explains. Rule numbers
refer to docs/internals/replication-rules.md.
"""

from dataclasses import dataclass
from enum import Enum

from penstock.node.kafka.errors import ErrorCode


class Kind(Enum):
    """The way in which Penstock differs."""

    RETRY = "a refusal that counts on a retry"
    REFUSAL = "a stricter refusal"
    MADE_UP = "a made-up answer"
    TRUSTED = "a field that is trusted"
    LIMIT = "a limit"
    BEHAVIOR = "another behavior"


@dataclass(frozen=True, slots=True, kw_only=True)
class Difference:
    """One way in which Kafka's port differs from a broker of Kafka."""

    name: str
    kind: Kind
    files: tuple[str, ...]
    """Where it is decided."""
    here: str
    kafka: str
    reason: str
    remedy: str = ""
    """What a client or its program must do about it, if anything."""
    errors: tuple[ErrorCode, ...] = ()
    """The codes that a client may get because of it."""
    clients: str = ""
    """What Java, librdkafka, franz-go, sarama, kafka-go, KafkaJS, kafka-python and aiokafka do, where that matters."""


_C = ErrorCode
_AGAIN = (_C.COORDINATOR_LOAD_IN_PROGRESS,)
_RETRY_A_COMMIT = (
    "Java, kafka-python and aiokafka repeat a synchronous commit, and report the error of an asynchronous one. KafkaJS "
    "and kafka-go try a few times. librdkafka and franz-go may report it for that partition. sarama commits again at "
    "its next interval."
)

OF_WRITING = (
    Difference(
        name="min-insync-for-all-acks",
        kind=Kind.RETRY,
        files=("node/partitions/partition.py",),
        here="Below `min.insync.replicas`, writes with `acks=0` and `acks=1` are refused too.",
        kafka="It appends them, and shows them to readers when enough replicas are back.",
        reason="The topic's promise holds for every write, whichever client makes it.",
        remedy="Retry. With `acks=0`, the connection is closed and the batch is lost.",
        errors=(_C.NOT_ENOUGH_REPLICAS,),
        clients="They treat it as with `acks=all`, where Kafka sends this code.",
    ),
    Difference(
        name="unknown-outcome-is-a-timeout",
        kind=Kind.RETRY,
        files=("node/kafka/records/produce.py",),
        here="If a batch may be in the log, or the node is overloaded, the answer is a timeout.",
        kafka="It may also answer `NOT_LEADER_OR_FOLLOWER` or `NOT_ENOUGH_REPLICAS_AFTER_APPEND`.",
        reason="Other codes would let a client assume that nothing was written.",
        remedy="Send the same batch again.",
        errors=(_C.REQUEST_TIMED_OUT,),
        clients="Producers try again, as with Kafka.",
    ),
    Difference(
        name="batch-out-of-turn",
        kind=Kind.RETRY,
        files=("node/kafka/records/sequences.py",),
        here="An idempotent producer's batch is refused once if it does not follow the last known one, or if the "
        "producer is forgotten. A batch with a gap gets `OUT_OF_ORDER_SEQUENCE_NUMBER` the second time.",
        kafka="It takes any sequence from a forgotten producer, and refuses a gap at once.",
        reason="An earlier batch may just have been refused. If this one overtook it, the client would count both as "
        "written.",
        remedy="Send the batches again, in order.",
        errors=(_C.REQUEST_TIMED_OUT,),
        clients="All repeat it, and some log it. kafka-go has no idempotent producer.",
    ),
    Difference(
        name="unwritable-topic",
        kind=Kind.RETRY,
        files=("node/kafka/records/produce.py", "node/requests/validation.py"),
        here="A topic that is being restored or mirrored refuses writes with a retriable code.",
        kafka="It has no such states.",
        reason="The write can succeed later.",
        remedy="Retry, as after a change of leader.",
        errors=(_C.LEADER_NOT_AVAILABLE,),
        clients="Producers try again, as with Kafka.",
    ),
    Difference(
        name="compressed-headers-sampled",
        kind=Kind.TRUSTED,
        files=("node/kafka/records/sampling.py", "node/requests/validation.py"),
        here="A node reads the first MiB of a connection's compressed batches, then one byte in 65, and all after a "
        "wrong one. It also reads each batch whose largest timestamp is unset or implausible. Of the others, it "
        "believes that timestamp and the count of records. Uncompressed batches are always read.",
        kafka="It decompresses and reads every batch.",
        reason="That would double or triple a node's time for large batches (ADR 24).",
        remedy="Write a right header, or a wrong one from the start.",
        clients="kafka-go's `Conn` writes the time of the last record in place of the largest.",
    ),
    Difference(
        name="wrong-time-names-no-record",
        kind=Kind.BEHAVIOR,
        files=("node/requests/validation.py",),
        here="If a record's time is beyond the topic's limits, its batch is refused without naming that record. The "
        "message has the time.",
        kafka="It refuses the batch too, and names the record.",
        reason="Java would throw other exceptions, which end programs that skip an `InvalidTimestampException`.",
        remedy="Send again those records of the batch whose times are right.",
        errors=(_C.INVALID_TIMESTAMP,),
        clients="Java reports that exception for each record of the batch. librdkafka shows no difference.",
    ),
    Difference(
        name="decompression-limit",
        kind=Kind.LIMIT,
        files=("node/requests/validation.py",),
        here="A batch has at most 1,000,000 records. One that is read may decompress to 128 MiB, or to 32 MiB if the "
        "topic is compacted or checks schemas.",
        kafka="It limits only the compressed size.",
        reason="A node's memory and time are bounded.",
        remedy="Send smaller batches. The defaults are far below this.",
        errors=(_C.INVALID_RECORD, _C.MESSAGE_TOO_LARGE),
    ),
    Difference(
        name="quota-closes-connection",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/throttling.py",),
        here="If a producer is so far above its [quota](docs/security.md#quotas) that it may have timed a request "
        "out, its connection is closed.",
        kafka="It appends the batch late.",
        reason="The client sends the batch again, and it would be stored twice.",
        remedy="Connect again, and retry.",
    ),
)

OF_READING = (
    Difference(
        name="control-batch-at-end",
        kind=Kind.MADE_UP,
        files=("node/kafka/records/gaps.py",),
        here="If a log ends without a record that the reader gets, the response ends with a commit marker of producer "
        "0. Below version 11 of Fetch, it does so only in place of a transaction's marker or aborted record, or after "
        "64 reads without a record.",
        kafka="It sends the real markers, and never compacts the end of a log.",
        reason="librdkafka and KafkaJS move their position only past records.",
        remedy="Skip control batches, as with Kafka's transactions.",
        clients="Java, librdkafka, franz-go, sarama, KafkaJS, aiokafka and kafka-python 3 skip it. kafka-go's "
        "`Reader` and kafka-python 2.0 deliver it, as they do every marker of Kafka.",
    ),
    Difference(
        name="empty-batch-at-end",
        kind=Kind.MADE_UP,
        files=("node/kafka/records/gaps.py",),
        here="Below version 11 of Fetch, an empty batch follows the response's records if the last records of the log "
        "are gone. That happens when a gRPC client's last tombstone has expired, and at the end of restored, mirrored "
        "or given-up ranges.",
        kafka="The last record is always there.",
        reason="These clients would deliver a control record, or fail at a response that has only empty batches.",
        remedy="Do not wait for a record at the last offset of such a log.",
        clients="kafka-python 2.0 advances to the end. kafka-go, and sarama with a `Version` below 2.3, stay behind "
        "the last record until the next write. The others use a later version.",
    ),
    Difference(
        name="aborted-records-filtered",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/records/fetch.py",),
        here="The node leaves out markers, and for `read_committed` also aborted batches. The list of aborted "
        "transactions is empty. A search by time finds no marker either.",
        kafka="It sends them all with that list, and the client filters. A search by time may end at a marker.",
        reason="Isolation holds without the client's help.",
        clients="All eight take gaps in offsets. kafka-go does not filter by itself, so it sees fewer wrong records "
        "than with Kafka.",
    ),
    Difference(
        name="compaction-reaches-the-end",
        kind=Kind.BEHAVIOR,
        files=("storage/compaction.py", "node/kafka/admin/kafka_connect.py"),
        here="Compaction covers the whole log, often within seconds. It spares only a marker, or a Kafka client's "
        "tombstone, at the last offset. If Kafka Connect creates one of its own topics with one partition, as that "
        "of configurations, and sets no lag, `min.compaction.lag.ms` becomes its `segment.ms`, by default 7 days.",
        kafka="It spares the newest segment.",
        reason="Penstock's logs have no segments that clients could know of, and programs count on prompt compaction.",
        remedy="Set `min.compaction.lag.ms` if consumers need every value, and if you create Connect's topic of "
        "configurations yourself.",
        clients="Kafka Streams needs that on a table's source topic if `topology.optimization` makes it the changelog. "
        "Otherwise a store that is restored from nothing lacks the former value of an update that is still unread.",
    ),
    Difference(
        name="lost-records-stop-readers",
        kind=Kind.REFUSAL,
        files=("node/kafka/records/fetch.py",),
        here="A fetch of damaged records that no replica has fails until the operator gives them up.",
        kafka="It sends the damaged bytes, or takes the disk offline.",
        reason="No reader skips records without notice.",
        remedy="Report the error, and try again later.",
        errors=(_C.UNKNOWN_SERVER_ERROR,),
    ),
    Difference(
        name="fetch-size-and-wait",
        kind=Kind.LIMIT,
        files=("node/kafka/records/fetch.py", "node/kafka/shared_limits.py"),
        here="A response has at most 8 MiB or one batch, and waits at most 60 s. It comes early, also without "
        "records, if another request waits behind it or memory is short.",
        kafka="It sends up to 55 MiB, and waits as long as asked.",
        reason="All responses share bounded memory.",
        clients="All fetch again. kafka-go logs an error and reconnects if an empty response comes early while it is "
        "behind.",
    ),
    Difference(
        name="fetch-session-per-connection",
        kind=Kind.RETRY,
        files=("node/kafka/records/fetch.py", "node/kafka/records/fetch_session.py"),
        here="A fetch session ends with its connection, and above 10,000 partitions.",
        kafka="Sessions outlive connections until they are evicted.",
        reason="So a session needs no eviction, and one client cannot take the session of another.",
        remedy="Begin a new session.",
        errors=(_C.FETCH_SESSION_ID_NOT_FOUND,),
        clients="Those that use sessions treat it as Kafka's eviction. kafka-go and kafka-python 2.0 use none.",
    ),
    Difference(
        name="leader-as-preferred-replica",
        kind=Kind.MADE_UP,
        files=("node/kafka/records/fetch_redirects.py",),
        here="A follower that cannot serve a consumer with a rack names the leader as its preferred replica, without "
        "an error. Redirects need the node setting [`kafka.read_from_followers`](docs/operations/nearest-replica.md).",
        kafka="It answers with an error, and redirects by `replica.selector.class`.",
        reason="Some clients stay at a follower for minutes after an error (rules 90 to 92).",
    ),
)

OF_TOPICS = (
    Difference(
        name="topic-defaults",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/admin/topics.py", "proto/penstock/protocol/topic_settings.py"),
        here="Records are kept for ever, and batches may have 8 MiB. Topics get 3 replicas and "
        "`min.insync.replicas=2` if there are enough nodes. Only a dev cluster creates topics on first use.",
        kafka="It keeps records for 7 days, takes batches of 1 MiB, and creates topics with 1 replica on first use.",
        reason="No default should lose records.",
        remedy="Create topics, and set a retention. The operator can [set other "
        "defaults](docs/operations/configuration.md#defaults-for-new-topics).",
        errors=(_C.UNKNOWN_TOPIC_OR_PARTITION,),
    ),
    Difference(
        name="settings-without-effect",
        kind=Kind.MADE_UP,
        files=("node/kafka/admin/topic_settings.py", "node/kafka/admin/configs.py"),
        here="All of Kafka's topic settings are accepted and shown, but only "
        "[Penstock's](docs/reference/topic-settings.md) have an effect. Their values are capped to its ranges, and "
        "`min.insync.replicas` to the replication factor. A compacted topic accepts `remote.storage.enable`. Brokers "
        "show settings for segments too.",
        kafka="Every setting has an effect.",
        reason="Programs set them, and compare what they read back (ADR 48).",
        remedy="`penstock topic describe` shows what is in effect. Set `min.insync.replicas` again after adding "
        "replicas, and lower it before removing some.",
    ),
    Difference(
        name="broker-settings-read-only",
        kind=Kind.REFUSAL,
        files=("node/kafka/admin/configs.py",),
        here="Settings of brokers and consumer groups cannot be changed, and deleting them does nothing.",
        kafka="Many can be changed at run time.",
        reason="A node's file has its settings.",
        remedy="Leave them to the operator. Limit moves of partitions with `penstock cluster throttle`.",
        errors=(_C.INVALID_REQUEST,),
        clients="`kafka-reassign-partitions.sh --throttle` fails. So does `topicctl apply` if it must move partitions, "
        "since it sets throttles first.",
    ),
    Difference(
        name="internal-topics",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/admin/topics.py",),
        here="The internal topics are `__offsets`, `__transactions` and `__queues`. There is no `__consumer_offsets`.",
        kafka="It has `__consumer_offsets` and others, which tools such as Burrow read.",
        reason="Their records have other formats.",
        remedy="Ask for offsets by the API, or use the metrics.",
        errors=(_C.UNKNOWN_TOPIC_OR_PARTITION, _C.INVALID_TOPIC_EXCEPTION),
    ),
    Difference(
        name="dead-letter-topics-unlisted",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/metadata.py",),
        here="The list of all topics leaves out the default dead-letter topics, `QUEUE.__dead__.TOPIC`, and no pattern "
        "matches them.",
        kafka="It lists every topic that the user may describe.",
        reason="Clients match their patterns against that list, and would get a record again as a dead letter.",
        remedy="Name such a topic to read it. `penstock topic list` shows it.",
    ),
    Difference(
        name="partitions-per-topic",
        kind=Kind.LIMIT,
        files=("node/cluster/controller/topics.py",),
        here="A topic has at most 10,000 partitions. One Metadata request creates at most 100 topics.",
        kafka="It limits one request, not the topic.",
        reason="The controller's commands are bounded.",
        remedy="Ask again for topics that are still unknown.",
        errors=(_C.INVALID_PARTITIONS, _C.UNKNOWN_TOPIC_OR_PARTITION),
    ),
    Difference(
        name="no-stale-metadata",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/metadata.py", "node/kafka/startup_gate.py"),
        here="A node that is starting makes Metadata wait. One that is cut off from the controller closes the "
        "connection.",
        kafka="A starting broker accepts no connection. One that is cut off answers from old metadata.",
        reason="The client then asks a node that knows the leaders.",
        remedy="List several nodes in `bootstrap.servers`.",
    ),
    Difference(
        name="no-empty-list-of-brokers",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/metadata.py", "node/kafka/admin/cluster.py"),
        here="If no node serves at the client's listener, as in the last moments of a cluster that stops, Metadata and "
        "DescribeCluster close the connection.",
        kafka="It lists no broker.",
        reason="The client keeps the brokers that it knows, and finds them when they are back.",
        clients="After an empty list, librdkafka may never connect again.",
    ),
    Difference(
        name="repeated-lookup-is-disconnected",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/records/refused_lookups.py",),
        here="If ListOffsets without a leader epoch has got `NOT_LEADER_OR_FOLLOWER` for a partition three times in a "
        "minute, the next such request closes the connection.",
        kafka="It gives the error each time.",
        reason="The client then renews its metadata, and asks the leader.",
        clients="aiokafka does not renew its metadata after that error, and would read nothing for five minutes.",
    ),
    Difference(
        name="limits-close-connections",
        kind=Kind.LIMIT,
        files=(
            "node/kafka/server/frames.py",
            "node/kafka/server/connection.py",
            "node/kafka/server/reading.py",
            "node/kafka/server/responses.py",
            "node/kafka/server/request_memory.py",
        ),
        here="A client that exceeds the [limits of requests and connections](docs/reference/limits.md#kafkas-port) "
        "loses its connection. A node that is short of memory reads requests more slowly.",
        kafka="It limits a request to 100 MiB.",
        reason="One client must not use up a node's memory (ADR 45).",
        remedy="Connect again, and send less at once.",
    ),
)

OF_TRANSACTIONS = (
    Difference(
        name="batch-after-abort",
        kind=Kind.RETRY,
        files=("node/kafka/records/sequences.py", "node/kafka/late_requests.py"),
        here="After an abort, the first batch of a producer without KIP-890 is refused once on each connection and "
        "partition. It is taken at once if its connection has carried the abort, and the acknowledgement of the batch "
        "before.",
        kafka="It takes the batch.",
        reason="A batch of the aborted transaction may be stuck in a connection, and looks exactly like the next one "
        "(rule 45).",
        remedy="Send the batch again.",
        errors=(_C.REQUEST_TIMED_OUT,),
        clients="librdkafka, sarama, kafka-python, KafkaJS and aiokafka repeat it; the last two log it. Java and "
        "franz-go have KIP-890. kafka-go has no transactions.",
    ),
    Difference(
        name="late-offsets",
        kind=Kind.RETRY,
        files=("node/kafka/transactions.py", "node/kafka/late_requests.py"),
        here="After an abort or a move of the group's coordinator, the first TxnOffsetCommit is refused once, unless "
        "its connection or epoch shows that it belongs to the present transaction.",
        kafka="It takes the offsets.",
        reason="Stuck offsets of an aborted transaction would be committed with the next one, and records would be "
        "skipped (rule 45).",
        remedy="Send the request again.",
        errors=(_C.COORDINATOR_LOAD_IN_PROGRESS, _C.UNKNOWN_TOPIC_OR_PARTITION),
        clients="All repeat it. KafkaJS does so only after the second code, which versions 0 and 1 get, and logs it.",
    ),
    Difference(
        name="late-end",
        kind=Kind.RETRY,
        files=("node/kafka/transactions.py", "node/kafka/late_requests.py"),
        here="An EndTxn without KIP-890 is refused once on a connection that is older than the coordinator or than "
        "the producer's latest, unless the connection shows that it belongs to the present transaction.",
        kafka="It ends whatever transaction is open.",
        reason="A stuck EndTxn would commit or abort half of the next transaction (rule 45).",
        remedy="Send the request again.",
        errors=(_C.COORDINATOR_LOAD_IN_PROGRESS,),
        clients="Java, librdkafka, franz-go, sarama, kafka-python and aiokafka repeat it. For KafkaJS, see the next "
        "entry.",
    ),
    Difference(
        name="end-of-kafkajs-is-held",
        kind=Kind.TRUSTED,
        files=("node/kafka/late_requests.py",),
        here="An EndTxn of version 1 from a client that has not named itself counts as KafkaJS's. Where a new "
        "coordinator would refuse it, it is held for a second, and taken if its connection is still open.",
        kafka="It takes the request at once.",
        reason="KafkaJS never repeats EndTxn. So it leaves no late one behind, and a refusal would end it (ADR 44).",
        remedy="A client that repeats EndTxn must close the connection that it gives up.",
        clients="KafkaJS waits a second, at most once for each move. Old versions of Java and sarama may look the "
        "same.",
    ),
    Difference(
        name="late-init",
        kind=Kind.RETRY,
        files=("node/kafka/transactions.py", "node/kafka/late_requests.py"),
        here="An InitProducerId for a used transactional id is refused once on a connection that is older than the "
        "coordinator, or than that of the id's last start. A renewal of an epoch is not.",
        kafka="It takes the request, and fences the running producer.",
        reason="A stuck request would fence the producer that has started since (rule 45).",
        remedy="Send the request again.",
        errors=(_C.COORDINATOR_LOAD_IN_PROGRESS,),
        clients="All repeat it, sarama on a new connection. KafkaJS logs it.",
    ),
    Difference(
        name="duplicate-of-committed-transaction",
        kind=Kind.REFUSAL,
        files=("node/kafka/records/sequences.py",),
        here="Without KIP-890, a batch whose sequences all lie in a committed transaction is refused as a duplicate.",
        kafka="It answers with a success if one of the last five batches has the same sequences, and else with "
        "`OUT_OF_ORDER_SEQUENCE_NUMBER`.",
        reason="Its offsets are not at hand, and a success could claim new records that are not stored.",
        remedy="Do not use a sequence again after a commit.",
        errors=(_C.DUPLICATE_SEQUENCE_NUMBER,),
        clients="KafkaJS fails the send, and each later one to that partition. The others count the batch as written.",
    ),
    Difference(
        name="additions-register-nothing",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/transactions.py",),
        here="AddPartitionsToTxn and AddOffsetsToTxn only check the producer. A transaction and its timeout begin "
        "with its first batch or offsets.",
        kafka="It opens the transaction at the addition, and refuses batches without one.",
        reason="Leaders register their partitions themselves, as with KIP-890.",
    ),
    Difference(
        name="transactions-need-acks-all",
        kind=Kind.REFUSAL,
        files=("node/kafka/records/produce.py", "proto/penstock/protocol/kafka_batch.py"),
        here="A transactional batch is refused unless it has `acks=all`. So is any batch with a producer id and a "
        "negative epoch.",
        kafka="It relies on its clients not to send such batches.",
        reason="A commit must not depend on records that one node has. A batch without an epoch could not be fenced.",
        remedy="Use `acks=all`, and the epoch that InitProducerId has given.",
        errors=(_C.INVALID_TOPIC_EXCEPTION, _C.INVALID_RECORD),
    ),
    Difference(
        name="timeout-does-not-fence",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/transactions.py", "node/kafka/kafka_streams.py"),
        here="After a timeout or an operator's abort, the producer's requests are refused until it aborts or renews "
        "its epoch. Then it goes on. Two are fenced as on Kafka: Kafka Streams, which is known by the client id that "
        "it gives its producers, and a Java client that commits on a connection that has not used the id.",
        kafka="It raises the epoch, which fences most producers.",
        reason="No other producer has taken the id, and programs rely on going on. Streams recovers only if it is "
        "fenced (ADR 98), and so does Flink when it commits at a restore.",
        remedy="Abort, or start a new producer.",
        errors=(
            _C.UNKNOWN_PRODUCER_ID,
            _C.INVALID_TXN_STATE,
            _C.ILLEGAL_GENERATION,
            _C.UNKNOWN_MEMBER_ID,
            _C.TRANSACTION_ABORTABLE,
            _C.INVALID_PRODUCER_EPOCH,
            _C.PRODUCER_FENCED,
        ),
        clients="Java, librdkafka, franz-go and sarama let the program abort. kafka-python, aiokafka and KafkaJS need "
        "a new producer, as with Kafka. Streams makes one by itself. A running job of Flink fails over once. "
        "Spring Kafka rolls back, and hands the record to its `AfterRollbackProcessor`, also with "
        "`stopContainerWhenFenced`. The default one logs and skips a record that has failed ten times.",
    ),
    Difference(
        name="stuck-producer-is-disconnected",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/stuck_producers.py", "node/kafka/server/listener.py"),
        here="A node closes the connection of a producer that is silent for 2 s after version 0 of AddOffsetsToTxn, "
        "if its offsets have not reached the group's coordinator. And for 1.5 s after a node has left, FindCoordinator "
        "up to version 2 finds no transaction coordinator, except for sarama and clients that do not name themselves.",
        kafka="It leaves the connection open, and lists a dead broker for some seconds more.",
        reason="From 2.10 on, librdkafka waits for a dead coordinator until one of its connections opens or closes, at "
        "least a second after it last asked (ADR 98).",
        errors=(_C.COORDINATOR_NOT_AVAILABLE,),
        clients="librdkafka and aiokafka connect again, and may log it. librdkafka asks for its coordinator again "
        "twice a second.",
    ),
    Difference(
        name="limits-of-transactions",
        kind=Kind.LIMIT,
        files=("node/coordinators/transaction/transitions.py", "node/coordinators/transaction/core.py"),
        here="A transaction with more than 1,000 partitions and groups is aborted. Unused transactional ids may be "
        "[evicted early](docs/operations/limits.md#transactional-ids).",
        kafka="It has no such limit, and keeps each id for 7 days.",
        reason="Each of the coordinator's records holds all participants, and its memory is bounded.",
        remedy="Use smaller transactions. After an eviction, start a new producer.",
        errors=(_C.INVALID_TXN_STATE, _C.INVALID_PRODUCER_ID_MAPPING),
    ),
)

OF_GROUPS = (
    Difference(
        name="offsets-stay",
        kind=Kind.BEHAVIOR,
        files=("node/coordinators/group/coordinator.py", "node/kafka/admin/configs.py"),
        here="Offsets [stay as long as their topic](docs/operations/groups.md#how-long-offsets-are-kept), and "
        "`offsets.retention.minutes` shows its highest value. The retention time in a commit is ignored.",
        kafka="It deletes the offsets of a group without members after 7 days, or after the time in an old commit.",
        reason="Records stay too, so a job that has paused would repeat or skip them.",
        remedy="Delete groups that you do not need. The operator can set `offsets_retention_ms`.",
    ),
    Difference(
        name="server-side-assignment",
        kind=Kind.MADE_UP,
        files=("node/kafka/groups/assignor_choice.py", "node/kafka/groups/reconciliation.py"),
        here="If a classic group prefers `range`, `roundrobin`, `sticky` or `cooperative-sticky`, the server assigns, "
        "without regard to racks. JoinGroup names no leader. Only members whose partitions change join again, so they "
        "may have different generations, which are about twice those of `penstock group describe`. A commit "
        "between JoinGroup and SyncGroup is stored. DescribeGroups shows a member's topics and partitions, but not "
        "its rack or user data.",
        kafka="A member assigns, and all members join again for each generation.",
        reason="Members of all protocols share a group, and a rebalance stops as few as possible (ADR 25).",
        remedy="Give an assignor of your own a name of its own.",
    ),
    Difference(
        name="groups-that-assign-by-themselves",
        kind=Kind.REFUSAL,
        files=("node/kafka/groups/classic_apis.py", "node/kafka/groups/client_assigned.py"),
        here="Once its members assign, a group has no room for members of KIP-848 or gRPC until it is empty. A member "
        "that joins while the group changes its way of assigning may have to ask again.",
        kafka="It converts a classic group, unless its assignor uses data of its own.",
        reason="The server does not know what the members' assignor has promised.",
        remedy="Stop all members before you change such a group's protocol.",
        errors=(_C.INCONSISTENT_GROUP_PROTOCOL, *_AGAIN),
    ),
    Difference(
        name="join-without-a-generation",
        kind=Kind.MADE_UP,
        files=("node/kafka/groups/classic_apis.py",),
        here="A JoinGroup succeeds with generation 0 if the coordinator moves meanwhile. So does that of a former "
        "member which still claims partitions; it is then assigned nothing, and joins again.",
        kafka="It answers `NOT_COORDINATOR`, or leaves the claim to the group's leader.",
        reason="KafkaJS forgets its member id after an error, and its partitions would wait for a session timeout. "
        "Others may own the claimed partitions by now (rule 21).",
        errors=(_C.REBALANCE_IN_PROGRESS,),
    ),
    Difference(
        name="late-join",
        kind=Kind.RETRY,
        files=("node/kafka/late_requests.py", "node/kafka/groups/classic_apis.py"),
        here="A member's first JoinGroup is refused once if its connection is older than the coordinator, or than the "
        "member's latest connection.",
        kafka="It accepts the request, and rebalances the whole group.",
        reason="A join that was stuck in a connection would give up partitions that the member reads (rule 46). It "
        "names nothing by which to tell it from a fresh one.",
        remedy="Join again, as after any change of the coordinator.",
        errors=_AGAIN,
        clients="All eight join again by themselves, since Kafka sends this code while it loads a group. kafka-go "
        "waits 5 s first.",
    ),
    Difference(
        name="older-connection-closed",
        kind=Kind.REFUSAL,
        files=(
            "node/kafka/connection_order.py",
            "node/kafka/groups/members.py",
            "node/kafka/groups/consumer_apis.py",
            "node/kafka/groups/client_assigned.py",
        ),
        here="A connection is closed if a member joins, syncs or reports its partitions on it after it has done so on "
        "a newer one.",
        kafka="It takes requests on any connection.",
        reason="Such a request is late, and would give up partitions that were assigned since (rule 46).",
    ),
    Difference(
        name="late-commit",
        kind=Kind.RETRY,
        files=("node/kafka/late_requests.py", "node/kafka/groups/offset_apis.py"),
        here="A commit that takes the member's own offset back is refused on a connection that the member has "
        "replaced, and once on a connection that is older than the coordinator. One that goes forward is accepted.",
        kafka="It stores the commit.",
        reason="A commit that was stuck in a connection would make the group read records again (rule 46).",
        remedy="Repeat a commit that rewinds, if it fails.",
        errors=_AGAIN,
        clients=_RETRY_A_COMMIT,
    ),
    Difference(
        name="commit-of-former-partition",
        kind=Kind.MADE_UP,
        files=("node/coordinators/group/offsets/former_owners.py", "node/kafka/groups/unowned_offsets.py"),
        here="A member's offset for a partition that it does not own gets a success and is not stored, if another "
        "member reads the partition and has committed or is as far, if another commit for an owned partition is "
        "under way, or if the member only repeats its last offset.",
        kafka="It stores the offset, so that the group may go back.",
        reason="A former owner must not replace the owner's offset (rule 20).",
        remedy="Commit a partition's last work when it is revoked.",
    ),
    Difference(
        name="commit-for-a-younger-topic",
        kind=Kind.RETRY,
        files=("node/coordinators/group/offsets/former_owners.py", "node/kafka/groups/unowned_offsets.py"),
        here="A member's offset for a partition that it does not own is refused if it is ahead of the group's, and may "
        "be of a deleted topic of that name: the member has never committed for the partition, has not owned it at "
        "this coordinator, and may be older than the topic.",
        kafka="It stores the offset.",
        reason="The group would skip records of the new topic (rule 20).",
        remedy="Set the offsets of other topics as an administrator.",
        errors=(*_AGAIN, _C.ILLEGAL_GENERATION, _C.STALE_MEMBER_EPOCH),
        clients=_RETRY_A_COMMIT,
    ),
    Difference(
        name="transaction-on-former-partition",
        kind=Kind.REFUSAL,
        files=("node/kafka/groups/unowned_offsets.py", "node/kafka/groups/assigned_offsets.py"),
        here="In a transaction, a member may name a partition that it does not own only to repeat the last offset that "
        "it has committed for it under its present member id. Where the members assign, that holds only for "
        "partitions that the leader has given to another member.",
        kafka="It accepts any offset of a member with the current generation.",
        reason="The owner processes the same records, so both transactions would commit their results (rule 20).",
        remedy="End the transaction when partitions are revoked, and forget their offsets when they are lost.",
        errors=(_C.ILLEGAL_GENERATION,),
        clients="Their programs abort the transaction, as after any rebalance. KafkaJS and aiokafka name no member.",
    ),
    Difference(
        name="commit-above-the-end",
        kind=Kind.REFUSAL,
        files=("node/coordinators/group/offsets/committer.py",),
        here="A member cannot commit above the high watermark. A negative offset deletes the committed one, and is "
        "refused in a transaction.",
        kafka="It stores any offset.",
        reason="Such an offset is usually of a deleted topic, and the group would skip the new topic's records.",
        remedy="Commit only what you have read. An administrator may set any offset.",
        errors=(_C.OFFSET_OUT_OF_RANGE,),
        clients="They report the error to the program. It ends Reactor Kafka if `atmostOnceCommitAheadSize` is set.",
    ),
    Difference(
        name="recreated-topic",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/groups/reconciliation.py", "node/kafka/groups/offset_apis.py"),
        here="A member must give up a deleted topic before it gets a new one of that name, which it then reads from "
        "the beginning. Its commits are refused meanwhile, and the first records may come twice. With KIP-848 they can "
        "be skipped if the topic is recreated during the assignment callback, and that callback takes 10 s more or the "
        "coordinator changes.",
        kafka="A member may go on at its old offset.",
        reason="Clients keep their positions by the topic's name, and would skip records.",
        remedy="As with Kafka, restart programs on franz-go and librdkafka.",
        errors=(_C.UNKNOWN_TOPIC_OR_PARTITION, _C.ILLEGAL_GENERATION),
    ),
    Difference(
        name="full-heartbeat",
        kind=Kind.RETRY,
        files=("node/kafka/groups/consumer_apis.py", "node/kafka/groups/reconciliation.py"),
        here="If a member of KIP-848 may have missed an answer, after a new connection or coordinator, every second "
        "heartbeat gets an error until the member sends a full one. A moving partition may briefly return to it.",
        kafka="It stores what each member was told.",
        reason="That would cost a write for each step of a rebalance. Without it, only the member knows (ADR 43).",
        errors=(_C.COORDINATOR_NOT_AVAILABLE,),
        clients="Java, librdkafka and franz-go send a full heartbeat after any error. franz-go before 1.21 then reads "
        "its uncommitted records again.",
    ),
    Difference(
        name="static-member-waits",
        kind=Kind.RETRY,
        files=("node/kafka/groups/members.py", "node/kafka/groups/client_assigned.py"),
        here="A process with the `group.instance.id` of a running member waits until that one disconnects, has been "
        "silent for half its session timeout, or has not reached a new coordinator within 5 s. The former process "
        "is then fenced, with KIP-848 too. A classic member has to ask again every 20 s.",
        kafka="In the classic protocol it fences the running member at once. With KIP-848 it refuses the new one.",
        reason="That member goes on reading until its next heartbeat, so both would have the partitions (rule 21).",
        remedy="Stop the former process. If its machine may vanish without closing connections, "
        "keep the session short.",
        errors=_AGAIN,
        clients="They join again, as for `late-join`.",
    ),
    Difference(
        name="static-member-gets-new-partitions",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/groups/client_assigned.py",),
        here="Where the members assign, a static member's restart begins a rebalance if it subscribes to other topics, "
        "or if a partition is assigned to nobody. "
        "So do added partitions, if a restarted leader does not know that it leads.",
        kafka="The member gets its former assignment.",
        reason="Nobody would read those partitions (ADR 25).",
    ),
    Difference(
        name="patterns-are-re2",
        kind=Kind.REFUSAL,
        files=("node/coordinators/group/membership/subscription.py",),
        here="With KIP-848, a pattern has at most 1,000 characters, and selects only topics that the user may read.",
        kafka="It also uses RE2, and selects the topics that the user may describe.",
        reason="The pattern is stored in the cluster's metadata. A partition that its owner cannot read would stall.",
        errors=(_C.INVALID_REGULAR_EXPRESSION,),
    ),
    Difference(
        name="limits-of-groups",
        kind=Kind.LIMIT,
        files=("node/kafka/groups/consumer_protocol.py",),
        here="A group has at most 2,000 members, and a subscription names at most 1,000 topics. Ids have at most 249 "
        "characters. See [all limits](docs/reference/limits.md#consumer-groups).",
        kafka="It has no such limits by default.",
        reason="Members and their subscriptions are in the cluster's metadata, which every node holds in memory.",
        remedy="Divide the topics among groups, or use a pattern with KIP-848.",
        errors=(_C.INVALID_REQUEST, _C.INVALID_GROUP_ID, _C.GROUP_MAX_SIZE_REACHED),
    ),
)

OF_SHARE_GROUPS = (
    Difference(
        name="leases-outlive-connections",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/shares/session.py",),
        here="When a member's connection breaks, or a leader moves, its records come again when their lease ends.",
        kafka="It releases them at once.",
        reason="The program may still work on them.",
        remedy="Expect those records twice: clients drop their acknowledgements in both cases.",
    ),
    Difference(
        name="release-waits-for-the-lease",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/shares/acknowledgements.py",),
        here="A release can take until the lease ends, if an earlier lease of that record has run out or its leader "
        "has changed. A member that overruns its lease may get a record that it is still working on.",
        kafka="It releases the record at once.",
        reason="An acknowledgement names no delivery, so it might mean the earlier one.",
    ),
    Difference(
        name="shares-are-queues",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/shares/membership.py", "node/kafka/shares/batches.py"),
        here="Every member gets all partitions, and never more records from a node than it asks for. They come "
        "uncompressed, and without headers whose names are not UTF-8. `fetch.min.bytes` has no effect. There is no "
        "window of offsets, only the queue's `max_open`. Only committed records are delivered. Dead letters have "
        "[Penstock's headers](docs/protocol/queues.md#dead-letters) and the record's content.",
        kafka="It assigns partitions, hands out whole batches within a window, and adds `__dlq` headers.",
        reason="A share group is a queue, which leases single records. So a slow record holds up no others.",
    ),
    Difference(
        name="lost-deliveries",
        kind=Kind.BEHAVIOR,
        files=("node/coordinators/queue/suspects.py",),
        here="A delivery whose lock runs out, or whose member closes, uses up no attempt, so a record's delivery count "
        "can exceed `share.delivery.count.limit`. Such records come in smaller and smaller groups, until "
        "[one is found](docs/queues.md#jobs-that-kill-their-worker) that is lost alone.",
        kafka="It archives every record that reaches the limit.",
        reason="A record that kills its consumer must not take the rest of its poll along (ADR 104).",
    ),
    Difference(
        name="acknowledgements-count-singly",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/shares/exchange.py",),
        here="If a partition reports `INVALID_RECORD_STATE`, its other acknowledgements were still made. After "
        "`NOT_LEADER_OR_FOLLOWER`, they may have been.",
        kafka="It makes all of a partition's acknowledgements, or none.",
        reason="One lease that has run out must not make finished work come again.",
        errors=(_C.INVALID_RECORD_STATE,),
    ),
    Difference(
        name="share-group-in-use",
        kind=Kind.REFUSAL,
        files=("node/kafka/shares/administration.py",),
        here="A share group cannot be reset or deleted until 10 s after the last worker has stopped, nor while there "
        "are leases or unwritten dead letters.",
        kafka="It only has to be without members.",
        reason="Penstock's own workers are no members, and may be about to acknowledge.",
        remedy="Try again.",
        errors=(_C.NON_EMPTY_GROUP,),
    ),
    Difference(
        name="share-quota",
        kind=Kind.BEHAVIOR,
        files=("node/kafka/shares/exchange.py",),
        here="Above a [quota](docs/security.md#quotas), a member gets no records for a while.",
        kafka="It sends `throttle_time_ms`.",
        reason="A pause of the whole connection would hold up its acknowledgements, and finished records would "
        "come again.",
    ),
)

AREAS = {
    "Writing": OF_WRITING,
    "Reading": OF_READING,
    "Topics, settings and connections": OF_TOPICS,
    "Transactions": OF_TRANSACTIONS,
    "Consumer groups": OF_GROUPS,
    "Share groups": OF_SHARE_GROUPS,
}
"""The differences by the headings of the manual."""
DIFFERENCES = tuple(difference for differences in AREAS.values() for difference in differences)
