"""Every deliberate difference from Kafka that a client can meet, with its reason and what the client must do.

A new refusal, made-up answer or trusted field needs a row here, and stays only if its safety cannot be had without the
client's help (ADR 98). `make reference` writes the manual's list from this table, so the texts are Markdown. The suite
`programs` tolerates only what a row explains. Rule numbers refer to docs/replication-rules.md.
"""

from dataclasses import dataclass
from enum import Enum

from penstock.node.listeners.kafka.errors import ErrorCode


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
    """Where it is decided, from the folder `node`."""
    here: str
    kafka: str
    reason: str
    remedy: str = "Nothing."
    """What a client or its program must do about it."""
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

OF_GROUPS = (
    Difference(
        name="server-side-assignment",
        kind=Kind.MADE_UP,
        files=("listeners/kafka/groups/assignor_choice.py", "listeners/kafka/groups/reconciliation.py"),
        here="If a classic group prefers `range`, `roundrobin`, `sticky` or `cooperative-sticky`, the server assigns, "
        "without regard to racks. JoinGroup names no leader. Only members whose partitions change join again, so they "
        "may have different generations, which are about twice those of `penstock group describe`.",
        kafka="A member assigns, and all members join again for each generation.",
        reason="Members of all protocols share a group, and a rebalance stops as few as possible (ADR 25).",
        remedy="Give an assignor of your own a name of its own.",
        clients="All eight work as followers.",
    ),
    Difference(
        name="groups-that-assign-by-themselves",
        kind=Kind.REFUSAL,
        files=("listeners/kafka/groups/classic_apis.py", "listeners/kafka/groups/client_assigned.py"),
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
        files=("listeners/kafka/groups/classic_apis.py",),
        here="A JoinGroup succeeds with generation 0 if the coordinator moves meanwhile. So does that of a former "
        "member which still claims partitions; it is then assigned nothing, and joins again.",
        kafka="It answers `NOT_COORDINATOR`, or leaves the claim to the group's leader.",
        reason="KafkaJS forgets its member id after an error, and its partitions would wait for a session timeout. "
        "Others may own the claimed partitions by now (rule 21).",
        errors=(_C.REBALANCE_IN_PROGRESS,),
        clients="All eight go on with SyncGroup, and then join again.",
    ),
    Difference(
        name="late-join",
        kind=Kind.RETRY,
        files=("listeners/kafka/late_requests.py", "listeners/kafka/groups/classic_apis.py"),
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
            "listeners/kafka/connection_order.py",
            "listeners/kafka/groups/members.py",
            "listeners/kafka/groups/consumer_apis.py",
            "listeners/kafka/groups/client_assigned.py",
        ),
        here="A connection is closed if a member joins, syncs or reports its partitions on it after it has done so on "
        "a newer one.",
        kafka="It takes requests on any connection.",
        reason="Such a request is late, and would give up partitions that were assigned since (rule 46).",
        clients="Each of the eight sends these requests on one connection at a time, so it has closed that one.",
    ),
    Difference(
        name="late-commit",
        kind=Kind.RETRY,
        files=("listeners/kafka/late_requests.py", "listeners/kafka/groups/offset_apis.py"),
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
        files=("coordinators/group/offsets/former_owners.py", "listeners/kafka/groups/unowned_offsets.py"),
        here="A member's offset for a partition that it does not own gets a success and is not stored, if the group "
        "has come as far or the member only repeats its last offset.",
        kafka="It stores the offset, so that the group may go back.",
        reason="A former owner must not replace the owner's offset (rule 20).",
    ),
    Difference(
        name="commit-ahead-of-the-owner",
        kind=Kind.RETRY,
        files=("coordinators/group/offsets/former_owners.py", "listeners/kafka/groups/unowned_offsets.py"),
        here="A member's offset for a partition that it does not own is refused after 1 s, if it is ahead of what the "
        "owner has committed. It is also refused if it is ahead and may be of a deleted topic of that name: the member "
        "has never committed for the partition, and the topic or the coordinator is newer than the member.",
        kafka="It stores the offset.",
        reason="It must not replace the owner's offset, and a success would not be true (rule 20).",
        remedy="Commit a partition's last work when it is revoked.",
        errors=(*_AGAIN, _C.ILLEGAL_GENERATION, _C.STALE_MEMBER_EPOCH),
        clients=_RETRY_A_COMMIT,
    ),
    Difference(
        name="transaction-on-former-partition",
        kind=Kind.REFUSAL,
        files=("listeners/kafka/groups/unowned_offsets.py",),
        here="In a transaction, a member may name a partition that it does not own only to repeat the last offset that "
        "it has committed for it under its present member id.",
        kafka="It accepts any offset of a member with the current generation.",
        reason="The owner processes the same records, so both transactions would commit their results (rule 20).",
        remedy="End the transaction when partitions are revoked, and forget their offsets when they are lost.",
        errors=(_C.ILLEGAL_GENERATION,),
        clients="Their programs abort the transaction, as after any rebalance. KafkaJS and aiokafka name no member.",
    ),
    Difference(
        name="commit-above-the-end",
        kind=Kind.REFUSAL,
        files=("coordinators/group/offsets/committer.py",),
        here="A member cannot commit above the high watermark. A negative offset deletes the committed one, and is "
        "refused in a transaction.",
        kafka="It stores any offset.",
        reason="Such an offset is usually of a deleted topic, and the group would skip the new topic's records.",
        remedy="Commit only what you have read. An administrator may set any offset.",
        errors=(_C.OFFSET_OUT_OF_RANGE,),
        clients="They report the error to the program.",
    ),
    Difference(
        name="recreated-topic",
        kind=Kind.BEHAVIOR,
        files=("listeners/kafka/groups/reconciliation.py", "listeners/kafka/groups/offset_apis.py"),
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
        files=("listeners/kafka/groups/consumer_apis.py", "listeners/kafka/groups/reconciliation.py"),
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
        files=("listeners/kafka/groups/members.py", "listeners/kafka/groups/client_assigned.py"),
        here="A process with the `group.instance.id` of a connected member waits until that one disconnects or times "
        "out. A classic member has to ask again every 20 s.",
        kafka="In the classic protocol it fences the running member at once.",
        reason="That member goes on reading until its next heartbeat, so both would have the partitions (rule 21).",
        remedy="Stop the former process.",
        errors=_AGAIN,
        clients="They join again, as for `late-join`.",
    ),
    Difference(
        name="patterns-are-re2",
        kind=Kind.REFUSAL,
        files=("coordinators/group/membership/subscription.py",),
        here="With KIP-848, a pattern has at most 1,000 characters, and selects only topics that the user may read.",
        kafka="It also uses RE2, and selects the topics that the user may describe.",
        reason="The pattern is stored in the cluster's metadata. A partition that its owner cannot read would stall.",
        errors=(_C.INVALID_REGULAR_EXPRESSION,),
    ),
    Difference(
        name="limits-of-groups",
        kind=Kind.LIMIT,
        files=("listeners/kafka/groups/consumer_protocol.py",),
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
        files=("listeners/kafka/shares/session.py",),
        here="When a member's connection breaks, or a leader moves, its records come again when their lease ends.",
        kafka="It releases them at once.",
        reason="The program may still work on them.",
        remedy="Expect those records twice: clients drop their acknowledgements in both cases.",
    ),
    Difference(
        name="release-waits-for-the-lease",
        kind=Kind.BEHAVIOR,
        files=("listeners/kafka/shares/acknowledgements.py",),
        here="A release can take until the lease ends, if an earlier lease of that record has run out or its leader "
        "has changed. A member that overruns its lease may get a record that it is still working on.",
        kafka="It releases the record at once.",
        reason="An acknowledgement names no delivery, so it might mean the earlier one.",
    ),
    Difference(
        name="shares-are-queues",
        kind=Kind.BEHAVIOR,
        files=("listeners/kafka/shares/membership.py", "listeners/kafka/shares/batches.py"),
        here="Every member gets all partitions, and never more records from a node than it asks for. They come "
        "uncompressed, and without headers whose names are not UTF-8. `fetch.min.bytes` has no effect. There is no "
        "window of offsets, only the queue's `max_open`. Only committed records are delivered. Dead letters have "
        "[Penstock's headers](docs/protocol/queues.md#dead-letters) and the record's content.",
        kafka="It assigns partitions, hands out whole batches within a window, and adds `__dlq` headers.",
        reason="A share group is a queue, which leases single records. So a slow record holds up no others.",
    ),
    Difference(
        name="acknowledgements-count-singly",
        kind=Kind.BEHAVIOR,
        files=("listeners/kafka/shares/exchange.py",),
        here="If a partition reports `INVALID_RECORD_STATE`, its other acknowledgements were still made. After "
        "`NOT_LEADER_OR_FOLLOWER`, they may have been.",
        kafka="It makes all of a partition's acknowledgements, or none.",
        reason="One lease that has run out must not make finished work come again.",
        errors=(_C.INVALID_RECORD_STATE,),
    ),
    Difference(
        name="share-group-in-use",
        kind=Kind.REFUSAL,
        files=("listeners/kafka/shares/administration.py",),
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
        files=("listeners/kafka/shares/exchange.py",),
        here="Above a [quota](docs/security.md#quotas), a member gets no records for a while.",
        kafka="It sends `throttle_time_ms`.",
        reason="A pause of the whole connection would hold up its acknowledgements.",
    ),
)

AREAS = {
    "Consumer groups": OF_GROUPS,
    "Share groups": OF_SHARE_GROUPS,
}
"""The differences by the headings of the manual."""
DIFFERENCES = tuple(difference for differences in AREAS.values() for difference in differences)
