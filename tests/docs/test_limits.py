"""docs/operations/limits.md lists the counts that have a limit, as the code has them."""

import re

import pytest
import typer

from penstock.cli import app
from penstock.node.cluster.vitals.conditions import of_groups, of_metadata
from penstock.node.console import listener as console
from penstock.node.console.sessions import MAX_SESSIONS
from penstock.node.coordinators.group.offsets.table import GENERATIONS_KEPT
from penstock.node.partitions.participant import OPEN_TRANSACTIONS
from penstock.node.parts import health_port
from penstock.node.schemas.rest import listener as registry
from penstock.node.services.rpc.server import MAX_CONNECTIONS
from penstock.node.settings.config import NodeLimits
from penstock.protocol import limits
from penstock.protocol.count_limits import CountLimit
from penstock.raft.metadata.apply_backup_reports import MAX_LOCATIONS
from penstock.raft.metadata.image import EMPTY_IMAGE
from tests.docs.repository import ROOT

pytestmark = pytest.mark.long

PAGE = (ROOT / "docs/operations/limits.md").read_text()
OF_ONE_REQUEST = """
    OPEN_REQUEST_BYTES PLAIN_REQUEST_BYTES REQUEST_OBJECTS
    MESSAGE_BYTES REQUEST_BATCHES BATCH_BYTES RECORDS_SIZE COMPACTED_RECORDS_SIZE BATCH_RECORDS DURATION_MS TOPIC_NAME
    BACKUP_NAME PARTITIONS_PER_TOPIC GROUP_ID MEMBER_ID MEMBER_HOST SUBSCRIBED_TOPICS PATTERN REBALANCE_CAUSE
    GROUP_OFFSETS OFFSET_METADATA TRANSACTIONAL_ID TRANSACTION_TIMEOUT_MS SCHEMA_BYTES
    SCHEMA_IMPORTS SCHEMA_REFERENCES SUBJECT_NAME USER_NAME USER_ROLES ACL_CHANGES QUOTA_CHANGES QUOTA_KEYS
    QUEUE_NAME QUEUE_TOPICS QUEUE_PARTITIONS WORKER_NAME TAKEN_JOBS SETTLEMENTS JOB_BYTES TAKE_WAIT_MS LEASE_MS
    DELIVERIES JOB_DELAY_MS REASON_BYTES KEPT_QUEUE_SETTINGS KEPT_QUEUE_SETTING MIRROR_PARTITIONS MIRROR_PROBLEM
    LISTENERS LISTENER_NAME LOG_END_QUERIES
    REQUEST_ID REQUEST_IDS PRIORITY LOWER_PRIORITY_PERCENT COMPARISON_TEXTS COMPARISON_CHARACTERS
    READ_KEYS KEYS_BYTES HISTORY_RECORDS
"""
"""The limits of `protocol.limits` that no count approaches over time."""
WATCHED = """
    GROUPS GROUP_MEMBERS GROUP_PARTITIONS GROUP_PRODUCERS TRANSACTIONAL_IDS SCHEMAS_BYTES SCHEMA_SUBJECTS
    SCHEMA_VERSIONS SUBJECT_VERSIONS USERS USER_TOKENS ACLS QUOTAS TRANSACTION_PARTICIPANTS QUEUES OPEN_JOBS
"""


def test_the_page_has_each_watched_count_with_its_limit() -> None:
    most = {count.limit: count.most for count in (*of_metadata(EMPTY_IMAGE), *of_groups([]))} | {
        CountLimit.TRANSACTIONAL_IDS: NodeLimits().transactional_ids,
        CountLimit.OPEN_TRANSACTIONS: OPEN_TRANSACTIONS,
        CountLimit.TRANSACTION_PARTITIONS: limits.MAX_TRANSACTION_PARTICIPANTS,
        CountLimit.GROUP_PRODUCERS: limits.MAX_GROUP_PRODUCERS,
        CountLimit.QUEUE_OPEN_JOBS: NodeLimits().queue_open_jobs,
        CountLimit.KAFKA_CONNECTIONS: NodeLimits().kafka_connections,
        CountLimit.GRPC_CONNECTIONS: MAX_CONNECTIONS,
        CountLimit.SUBSCRIBERS: NodeLimits().subscribers,
    }
    table = PAGE.partition("<!-- counts -->")[2].partition("<!-- end of counts -->")[0]
    assert re.findall(r"^\| `(\w+)` \| .+? \| ([\d,]+) \| (.+?) \|", table, re.MULTILINE) == [
        (one.label, f"{most[one]:,}", "stops programs" if one.stops_programs else "refused") for one in CountLimit
    ]


def test_the_page_has_the_counts_that_always_make_room() -> None:
    table = PAGE.partition("## Counts that always make room")[2].partition("\n## ")[0]
    connections = ", ".join(str(port.MAX_CONNECTIONS) for port in (registry, console, health_port))
    counts = [f"{count:,}" for count in (GENERATIONS_KEPT, NodeLimits().quiet_connections, MAX_SESSIONS, MAX_LOCATIONS)]
    assert re.findall(r"\| (\d[\d, ]*) \|", table) == [*counts, connections]


def test_a_new_limit_is_watched_or_is_one_of_a_single_request() -> None:
    named = {name.removeprefix("MAX_") for name in vars(limits) if name.startswith("MAX_")}
    assert named == {*OF_ONE_REQUEST.split(), *WATCHED.split()}


@pytest.mark.parametrize("limit", CountLimit)
def test_the_advice_names_commands_and_settings_that_exist(limit: CountLimit) -> None:
    assert all(hasattr(NodeLimits(), name) for name in re.findall(r"limits\.(\w+)", limit.remedy))
    for words in re.findall(r"`penstock((?: [a-z][\w-]*)+)", limit.remedy):
        command = typer.main.get_command(app)
        for word in words.split():
            command = command.commands[word]
        assert not hasattr(command, "commands")
