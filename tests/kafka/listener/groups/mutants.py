"""Deliberate bugs of Kafka's members. Each names the invariant of the world that must detect it."""

from typing import Any

from penstock.node.kafka.connection_order import StaleConnectionFence
from penstock.node.kafka.groups import reconciliation
from penstock.node.kafka.groups.reconciliation import (
    ClassicMember,
    ConsumerMember,
    HeartbeatResult,
    MemberAssignmentView,
    MemberHeartbeat,
)
from tests.kafka.listener.groups.world import KafkaWorld, run_kafka
from tests.mutation import Mutant, raised


def _mutant(name, invariant, owner, attribute, substitute, first_seed):
    patch, worlds = (owner, attribute, substitute), raised(lambda seed: run_kafka(KafkaWorld(), seed))
    return Mutant(name, invariant, name, (patch,), worlds=worlds, budget=150, first_seed=first_seed, shows=(invariant,))


_on_heartbeat = ConsumerMember.on_heartbeat


def _says_nothing(
    member: ConsumerMember, beat: MemberHeartbeat, view: MemberAssignmentView, topics: Any
) -> HeartbeatResult:
    return _on_heartbeat(member, beat, view, topics)._replace(released=sorted(view.revoked))


def _goes_on_counting(
    member: ConsumerMember, beat: MemberHeartbeat, view: MemberAssignmentView, topics: Any
) -> HeartbeatResult:
    answer = _on_heartbeat(member, beat, view, topics)
    return answer._replace(released=sorted(view.revoked - member.named - member.told))


def _names_all(member: ConsumerMember, may_read: Any, beat: MemberHeartbeat, named: Any, owned: Any) -> Any:
    member.named, member.connection = named, beat.connection
    return named | member.told


MUTANTS = (
    _mutant(
        "a JoinGroup releases what is still read",
        "I1",
        reconciliation,
        "released_by_join",
        lambda view, _: sorted(view.revoked),
        4,
    ),
    _mutant("a JoinGroup releases nothing", "I7", reconciliation, "released_by_join", lambda view, _: [], 4),
    _mutant("a heartbeat releases what is still read", "I1", ConsumerMember, "on_heartbeat", _says_nothing, 7),
    _mutant(
        "46 what it said counts after it was told more", "I1", ConsumerMember, "on_heartbeat", _goes_on_counting, 25
    ),
    _mutant("46 a repeat counts as finished", "I1", ConsumerMember, "_narrowed", _names_all, 37),
    _mutant("46 late requests count", "I1", StaleConnectionFence, "accepts", lambda *_: True, 450),
    _mutant("a heartbeat never calls for a JoinGroup", "I7", ClassicMember, "is_settled", lambda *_: True, 1),
    _mutant("a new coordinator takes every member for told", "I7", reconciliation, "was_told", lambda *_: True, 120),
)
