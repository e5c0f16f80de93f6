"""The replicas, the denials and the pause of retention that a topic gets which is made from another."""

import pytest

from penstock.backup.copies.denials import lacking_denials
from penstock.backup.copies.replicas import factor_of_copy, factor_to_name
from penstock.client import Acl
from penstock.mirror.acls import plan_acls, plan_new_topics
from penstock.protocol.retention_pause import NO_PAUSE, RetentionPause


@pytest.mark.parametrize(
    ("source", "machines", "factor", "named"),
    [(1, 1, 1, None), (3, 2, 2, None), (1, 3, 3, 3), (2, 9, 3, 3), (5, 4, 4, 4), (5, 9, 5, 5)],
)
def test_a_copy_names_no_factor_below_three(source, machines, factor, named):
    assert (factor_of_copy(source, machines), factor_to_name(factor)) == (factor, named)


def test_only_denials_of_the_source_that_the_copy_lacks_are_added():
    def denial(user, name, operation="read", kind="topic", **more):
        return Acl(f"User:{user}", operation, kind, name, denies=True, **more)

    acls = [
        *(denial("a", "orders", host="10.0.0.1"), denial("b", "ord", prefixed=True), denial("c", "*")),
        *(denial("d", "orders"), denial("d", "copy", "all"), denial("e", "other"), denial("f", "orders", kind="group")),
        Acl("User:g", "read", "topic", "orders"),
    ]
    assert lacking_denials(acls, acls, [("orders", "copy")]) == [
        denial("a", "copy", host="10.0.0.1"),
        denial("b", "copy"),
    ]


def test_a_pause_makes_no_record_older_and_none_younger_than_its_end():
    pause = RetentionPause(30, 100)
    assert [pause.ages_from(at) for at in (0, 70, 90, 100, 120)] == [30, 100, 100, 100, 120]
    for cutoff in range(150):
        assert pause.first_kept(cutoff) == min(at for at in range(-50, 200) if pause.ages_from(at) >= cutoff)
    assert RetentionPause.of(["retention_time", pause.entry]) == pause


@pytest.mark.parametrize("text", ["", "1", "-1,5", "a,b", "1,2,3", "9" * 400 + ",1"])
def test_an_invalid_entry_is_no_pause(text):
    assert RetentionPause.of([f"retention.paused={text}"]) == NO_PAUSE


def test_a_copy_of_dead_letters_denies_the_records_of_their_origin():
    def denying(operation, topic):
        return Acl("User:a", operation, "topic", topic, denies=True)

    acls, letters = [denying("all", "pay")], "q.__dead__.pay"
    assert lacking_denials(acls, acls, [(letters, "failed")]) == [denying("read", "failed"), denying("write", "failed")]
    assert lacking_denials(acls, acls, [(letters, "other.__dead__.pay")]) == []
    assert lacking_denials(acls, acls, [(letters, "q.__dead__.new"), ("pay", "new")]) == [denying("all", "new")]
    assert lacking_denials([denying("delete", "pay")], [], [(letters, "failed")]) == []


def test_a_mirror_with_acls_that_renames_dead_letters_denies_the_records_of_their_origin():
    found = [Acl("User:a", "read", "topic", "*"), Acl("User:a", "read", "topic", "pay", denies=True)]
    names = {"q.__dead__.pay": "failed"}
    for plan in (plan_acls(found, names), plan_new_topics(found, names, ())):
        assert Acl("User:a", "read", "topic", "failed", denies=True) in plan.acls


def test_two_pauses_add_up_and_make_no_record_older():
    first, second = RetentionPause(30, 100), RetentionPause(20, 140)
    both = first.followed_by(second.length_ms, second.end_ms)
    assert (both, first.followed_by(0, 140), first.followed_by(-5, 140)) == (RetentionPause(50, 140), first, first)
    assert all(both.ages_from(at) >= second.ages_from(first.ages_from(at)) for at in range(200))
