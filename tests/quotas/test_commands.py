"""`penstock quota` with prefixes, against a real node."""

import json
from collections.abc import Callable

import pytest
import typer

from penstock.cli.access.prefix_quota import limit_of, with_usages
from penstock.cli.common.output import OutputTable
from penstock.cli.settings import Format, Settings
from penstock.client import QuotaUsage
from penstock.client.blocking import Admin
from penstock.client.local.cluster import DevCluster
from tests.commands import Result, run_command

pytestmark = pytest.mark.long

Quota = Callable[[str], Result]


@pytest.fixture
def quota(node: DevCluster, capsys: pytest.CaptureFixture[str]) -> Quota:
    def typed(line: str) -> Result:
        options = "--bootstrap-server", node.bootstrap, "--timeout", "60"
        return run_command(capsys, "quota", *line.split(), *options, code=None)

    return typed


def test_a_prefixs_limits_are_set_listed_and_removed(quota: Quota, admin: Admin) -> None:
    admin.create_topic("ads.clicks", 9)
    before = quota("list"), quota("list --format json")
    assert before[1][1] == '{"quotas": []}\n'
    assert quota("set groups=1 --prefix ads. --dry-run")[:2] == (0, "prefix ads. could have groups=1\n")
    assert quota("set partitions=10 queues=1k --prefix ads.")[:2] == (0, "prefix ads. has partitions=10, queues=1000\n")
    assert [line.split() for line in quota("list")[1].splitlines()] == [
        ["PREFIX", "LIMIT", "VALUE", "USED", "PERCENT", "STATE"],
        ["ads.", "partitions", "10", "9", "90", "near"],
        ["ads.", "queues", "1000", "0", "0", "-"],
    ]
    entry = {"prefix": "ads.", "limits": {"partitions": 10, "queues": 1000}, "used": {"partitions": 9, "queues": 0}}
    assert json.loads(quota("list --format json")[1]) == {"quotas": [], "prefixes": [entry]}
    assert quota("remove groups --prefix ads.")[:2] == (1, "there is no such limit\n")
    assert quota("remove queues --prefix ads.")[:2] == (0, "prefix ads. has no queues any more\n")
    assert quota("remove --prefix ads.")[:2] == (0, "prefix ads. has no partitions any more\n")
    assert (quota("list"), quota("list --format json")) == before


@pytest.mark.parametrize(
    ("line", "code", "said"),
    [
        ("set groups=5 producer_byte_rate=1M --prefix a.", 2, "penstock quota set producer_byte_rate=1M --user NAME"),
        ("set groups=5 connections=1 --prefix a.", 2, "--ip ADDRESS, and penstock quota set groups=5 --prefix a."),
        ("set groups=5", 2, "penstock quota set groups=5 --prefix PREFIX"),
        ("set groups=5 --user alice", 1, "penstock quota set groups=5 --prefix PREFIX"),
        ("remove groups --user-defaults", 1, "penstock quota remove groups --prefix PREFIX"),
        ("set groups=5 --user alice --prefix a.", 2, "give --prefix a command of its own"),
        ("set bytes=5 --prefix a.", 2, "a prefix has no limit 'bytes'; there are stored_bytes, "),
        ("set groups=5 --prefix a.*", 1, "write 'a.'"),
    ],
)
def test_a_wrong_command_is_told_the_right_one(quota: Quota, line: str, code: int, said: str) -> None:
    done = quota(line)
    assert done[:2] == (code, "")
    assert said in done[2]


def test_amounts_are_exact() -> None:
    texts = ["stored_bytes=2T", "stored_bytes=1.5Gi", "groups=1k", "groups=0", f"open_jobs={2**63 - 1}"]
    assert [limit_of(text)[1] for text in texts] == [2 * 10**12, 3 * 2**29, 1000, 0, 2**63 - 1]


@pytest.mark.parametrize(
    "text", ["groups=1Ki", "groups=1.5", "groups=-1", "groups", f"groups={2**63}", "stored_bytes=1GB"]
)
def test_other_amounts_are_refused(text: str) -> None:
    with pytest.raises(typer.BadParameter, match="the units are k, M, G"):
        limit_of(text)


def test_sizes_are_shown_in_the_unit_of_their_limit() -> None:
    usages = [
        QuotaUsage("a", "stored_bytes", 200 * 10**9, 199_990_000_000),
        QuotaUsage("b", "stored_bytes", 2**30, None),
    ]
    assert [row[2:] for row in with_usages(Settings(), OutputTable((), []), usages)[0].rows] == [
        ("200G", "199.9G", 99, "near"),
        ("1Gi", None, None, None),
    ]


def test_programs_get_one_table_with_exact_sizes() -> None:
    rates = OutputTable(("user", "limit", "value"), [("ann", "producer_byte_rate", 5)])
    (table,) = with_usages(Settings(format=Format.TSV), rates, [QuotaUsage("a", "stored_bytes", 2_000, 1_999)])
    assert table.columns == ("user", "limit", "value", "prefix", "used", "percent", "state")
    assert table.rows == [
        ("ann", "producer_byte_rate", 5, None, None, None, None),
        (None, "stored_bytes", 2_000, "a", 1_999, 99, "near"),
    ]
