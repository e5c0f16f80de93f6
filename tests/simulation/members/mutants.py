"""Deliberate bugs in how the coordinator treats Kafka's members. The worlds of members must show each."""

from penstock.node.coordinators.group.membership.core import ConsumerGroupCore
from penstock.node.kafka.groups import classic_apis, members
from penstock.node.kafka.groups.members import KafkaGroupMembers
from penstock.node.kafka.groups.reconciliation import ConsumerMember
from tests.mutation import Edit, Mutant, violations
from tests.simulation.members import run

BUDGET = 3_000


def _mutant(name, rule, what, change, *, first_seed):
    return Mutant(name, rule, what, (Edit(*change),), worlds=violations(run), budget=BUDGET, first_seed=first_seed)


MUTANTS = [
    _mutant(
        "told is not read",
        "46",
        "a partition is released although its member was told it and may be taking it",
        (ConsumerMember, "on_heartbeat", "view.revoked - self.may_read", "view.revoked - self.named"),
        first_seed=5,
    ),
    _mutant(
        "a repeat acknowledges",
        "46",
        "what a member repeats during a callback counts as finished",
        (ConsumerMember, "_narrowed", "has_got_answer and (named != former or not beat.is_full)", "True"),
        first_seed=56,
    ),
    _mutant(
        "no doubt after a move",
        "46",
        "a new coordinator takes it that a member was told nothing of what is revoked",
        (ConsumerMember, "on_heartbeat", "owned if self.may_read is None", "wanted if self.may_read is None"),
        first_seed=41,
    ),
    _mutant(
        "the silent are not asked",
        "members",
        "a new coordinator waits for a member that names nothing",
        (ConsumerMember, "on_heartbeat", "asks_for_all=self.waited % 2 == 0", "asks_for_all=False"),
        first_seed=2,
    ),
    _mutant(
        "no answer is lost",
        "members",
        "a member that comes by a new connection is taken to know what it was told",
        (ConsumerMember, "is_unknown", "beat.connection != self.connection", "self.connection is None"),
        first_seed=67,
    ),
    _mutant(
        "withdrawn in silence",
        "members",
        "a partition that a member never took is only left out, which is no news to it",
        (ConsumerMember, "_assignment", "wanted if self.waited // TURN % 2 else owned", "wanted"),
        first_seed=26,
    ),
    _mutant(
        "no return with the same id",
        "members",
        "a static member that has left and joins again is refused",
        (members, "begin_join", "core.sessions[wanted.member_id].returning and not joining.reads", "False"),
        first_seed=10,
    ),
    _mutant(
        "who has left is awaited",
        "members",
        "a static member's successor waits although the first word of its predecessor here was its leave",
        (ConsumerGroupCore, "on_leave", "True, False", "True, session.is_awaited"),
        first_seed=596,
    ),
    _mutant(
        "a late leave counts",
        "46",
        "a stuck leave removes a member that has joined again by another connection",
        (KafkaGroupMembers, "check_present", "not member.order.accepts(connection.id)", "False"),
        first_seed=406,
    ),
    _mutant(
        "a late JoinGroup counts",
        "46",
        "a stuck JoinGroup is taken after the coordinator has been away",
        (classic_apis, "_dispatch", "_check_in_turn(request, context)", "pass"),
        first_seed=401,
    ),
    _mutant(
        "no way to drop partitions",
        "members",
        "a member that has dropped its id and kept its partitions is refused for ever",
        (classic_apis, "_before_joining", "_names_partitions(protocol)", "False"),
        first_seed=212,
    ),
    _mutant(
        "both kinds",
        "members",
        "a member that assigns the work itself joins while the change that adds a consumer is on its way",
        (
            ConsumerGroupCore,
            "on_client_assigned_join",
            "not self._client_assigned_members()",
            "self.group.members or self._joins",
        ),
        first_seed=162,
    ),
]
