"""Deliberate bugs in consumer groups, of coordinators and of members; whole-system worlds with a group find them all.

What breaks is in `broken.groups` and `broken.members`.

Not in the table, since worlds do not find them: changes of a former coordinator are applied (31: each is compared with
the group's epoch too), which the world of the pure cores finds (tests/node/coordinators/group/membership/mutants); and
a session that counts from the answer to a heartbeat (21), which that world finds with real members
(tests/client/consumer/group/mutants).
"""

from penstock.client.consumer.group.commits import OffsetCommitter
from penstock.client.consumer.group.member import GroupMemberCore
from penstock.client.consumer.group.positions import ConsumerPositions
from penstock.client.consumer.group.rebalances import StartPositionResolver
from penstock.node.coordinators.group import coordinator
from penstock.node.coordinators.group.membership import core as membership
from penstock.node.coordinators.group.membership import decision as deciding
from penstock.node.coordinators.group.membership.core import ConsumerGroupCore
from penstock.node.coordinators.group.membership.member_session import MemberSession
from penstock.node.coordinators.group.offsets.offsets_log import OffsetsLogWriter
from penstock.node.coordinators.internal_log import log as internal_log
from tests.mutation import Mutant, Patch
from tests.simulation.cluster.broken import groups, members, nodes
from tests.simulation.cluster.mutants import failure_of
from tests.simulation.cluster.plan import options_of

WORLDS = "cluster"
SOME = 100
MANY = 300
RARE = 1_000


def _with_a_group(seed: int) -> str | None:
    return failure_of(seed) if options_of(seed).members > 0 else None


def _mutant(name: str, rule: str, what: str, budget: int, *patches: Patch) -> Mutant:
    return Mutant(name, rule, what, patches, worlds=_with_a_group, budget=budget)


MUTANTS: tuple[Mutant, ...] = (
    # --- who has what
    _mutant(
        "taken unasked",
        "21",
        "what is to be given up is taken at once",
        SOME,
        (deciding, "_take_released", groups.give_up_unasked),
    ),
    _mutant(
        "granted before the release",
        "21",
        "a partition changes its owner with the target",
        SOME,
        (deciding, "_assign_targets", groups.share_out_and_take),
    ),
    _mutant(
        "the target is told",
        "21",
        "a member is told that it has what it is to have",
        SOME,
        (ConsumerGroupCore, "assignment", groups.assign_the_target),
    ),
    _mutant(
        "short sessions", "21", "half of what members were told", MANY, (MemberSession, "end_ms", groups.half_a_session)
    ),
    _mutant(
        "the condemned are heard",
        "21",
        "who is to be taken out is told that it lives",
        MANY,
        (ConsumerGroupCore, "on_heartbeat", groups.hear_the_condemned),
    ),
    _mutant(
        "sessions go on",
        "31",
        "a new coordinator takes members for silent",
        SOME,
        (ConsumerGroupCore, "__init__", groups.no_new_sessions),
    ),
    _mutant(
        "removed at once",
        "21",
        "who cannot stay is taken out before its session ends",
        RARE,
        (MemberSession, "begin_removal", groups.condemn_at_once),
    ),
    # --- commits
    _mutant(
        "every commit",
        "20",
        "a commit counts, whoever sends it",
        MANY,
        (ConsumerGroupCore, "check_commit", groups.every_commit),
    ),
    _mutant(
        "committed by the leader",
        "commits",
        "a commit is answered when the leader has it",
        SOME,
        (internal_log, "append_request", groups.append_for_the_leader),
    ),
    _mutant(
        "moves with a commit under way",
        "31",
        "a partition changes its owner while a commit for it is in flight",
        RARE,
        (membership, "decide", groups.decide_whatever_is_in_flight),
    ),
    _mutant(
        "shown before it is committed",
        "17",
        "a commit is shown when it is appended",
        SOME,
        (OffsetsLogWriter, "_write_next_batch", groups.apply_first),
    ),
    _mutant(
        "loads any end",
        "12",
        "a new coordinator does not wait for the end of its log",
        MANY,
        (internal_log, "known_end", groups.any_end),
    ),
    _mutant(
        "loads nothing",
        "17",
        "a new coordinator knows of no commits",
        SOME,
        (coordinator, "load", groups.load_nothing),
    ),
    # --- members
    _mutant(
        "member: no session",
        "21",
        "a member reads on, however long nobody has heard it",
        SOME,
        (GroupMemberCore, "_check_session", nodes.nothing),
        (GroupMemberCore, "valid_until_ms", members.always_valid),
    ),
    _mutant(
        "member: commits what is in hand",
        "commits",
        "auto-commit does not wait until it is asked past",
        MANY,
        (ConsumerPositions, "asked_past", members.all_that_was_given),
    ),
    _mutant(
        "member: from the beginning",
        "commits",
        "a member does not begin at what is committed",
        SOME,
        (StartPositionResolver, "resolve", members.from_the_beginning),
    ),
    _mutant(
        "member: unanswered is committed",
        "commits",
        "a commit without an answer is taken for done",
        SOME,
        (OffsetCommitter, "_attempt", members.unanswered_is_committed),
    ),
)
