"""What a node concludes from the login with which a service last reported."""

from dataclasses import replace

import pytest

from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.access.authorizer import Authorizer
from penstock.node.guard.access.identity import CallerIdentity, anonymous
from penstock.node.guard.access.service_logins import SKEW_MS, ServiceLoginTable
from penstock.raft.metadata.access import NO_ACCESS_TABLE, TokenInfo, UserInfo
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1.backup_service_pb2 import BackupReport

pytestmark = pytest.mark.long

REPORT = BackupReport(location="/backups", service={"reported_ms": 100})
TOKEN = CallerIdentity("saver", "10.0.0.1", "token", "a")
SAVER = UserInfo("saver", administrator=True, tokens={"a": TokenInfo("a", b"", 0)})


def table(user: UserInfo | None, caller: CallerIdentity, now_ms: int = 100, *, enforces=True) -> ServiceLoginTable:
    access = replace(NO_ACCESS_TABLE, users={user.name: user} if user else {})
    authorizer = Authorizer(lambda: access, (), NoAuditLog(), is_current=lambda: True, enforces=enforces)
    logins = ServiceLoginTable(authorizer, lambda: now_ms)
    logins.note(["/backups", b"topic"], caller)
    return logins


@pytest.mark.parametrize(
    ("user", "caller", "parts"),
    [
        (replace(SAVER, tokens={}), TOKEN, ["was revoked", "`penstock user token create saver`"]),
        (SAVER, replace(TOKEN, expires_ms=100), ["has expired", "`penstock user token create saver`"]),
        (None, TOKEN, ["was deleted", "`penstock user create saver --administrator`", "token create saver`"]),
        (replace(SAVER, administrator=False), TOKEN, ["`penstock user alter saver --administrator`"]),
    ],
)
def test_a_refusal_names_its_cause_and_the_commands(user, caller, parts):
    refusal = table(user, caller).refusal_of_backups(REPORT)
    assert [part for part in parts if part not in refusal] == []


def test_a_valid_login_a_caller_without_one_and_a_cluster_that_refuses_nobody_have_no_refusal():
    tables = (
        table(SAVER, replace(TOKEN, expires_ms=101)),
        table(None, anonymous("")),
        table(None, TOKEN, enforces=False),
    )
    assert [one.refusal_of_backups(REPORT) for one in tables] == ["", "", ""]


def test_the_later_login_wins_in_any_order():
    old, new = table(SAVER, replace(TOKEN, token_id="gone")), table(SAVER, TOKEN, 200)
    old_records = old.records()
    old.merge(new.records())
    new.merge(old_records)
    assert old.records() == new.records()
    assert old.refusal_of_backups(REPORT) == ""


def test_a_login_says_nothing_about_a_later_report():
    later = BackupReport(location="/backups", service={"reported_ms": 101 + SKEW_MS})
    assert table(None, TOKEN).refusal_of_backups(later) == ""


def test_only_a_mirror_that_does_not_report_is_explained():
    def problem(caller, status=pb.MIRROR_STATUS_NOT_RUNNING, user=None):
        return table(user, caller).explained(pb.MirroredTopic(topic_id=b"topic", name="t", status=status)).problem

    assert problem(TOKEN, pb.MIRROR_STATUS_FOLLOWING) == problem(TOKEN, user=SAVER) == ""
    assert "`penstock acl add saver --alter cluster --all topic:t`" in problem(TOKEN)
    assert "a CA has changed" in problem(CallerIdentity("saver", "", "certificate"), user=SAVER)
