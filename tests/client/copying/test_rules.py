"""The replicas, the denials and the pause of retention that a topic gets which is made from another."""

import pytest

from penstock.client import Acl
from penstock.client.copying.denials import lacking_denials
from penstock.client.copying.replicas import factor_of_copy, factor_to_name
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
    assert lacking_denials(acls, "orders", acls, "copy") == [denial("a", "copy", host="10.0.0.1"), denial("b", "copy")]


def test_a_pause_makes_no_record_older_and_none_younger_than_its_end():
    pause = RetentionPause(30, 100)
    assert [pause.ages_from(at) for at in (0, 70, 90, 100, 120)] == [30, 100, 100, 100, 120]
    for cutoff in range(150):
        assert pause.first_kept(cutoff) == min(at for at in range(-50, 200) if pause.ages_from(at) >= cutoff)
    assert RetentionPause.of(["retention_time", pause.entry]) == pause


@pytest.mark.parametrize("text", ["", "1", "-1,5", "a,b", "1,2,3", "9" * 400 + ",1"])
def test_an_invalid_entry_is_no_pause(text):
    assert RetentionPause.of([f"retention.paused={text}"]) == NO_PAUSE
