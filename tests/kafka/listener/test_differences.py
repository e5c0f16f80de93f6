"""The table of differences from Kafka points to code that exists, and misses none of the known means."""

import re
from pathlib import Path

import pytest

from penstock.node.kafka.differences import DIFFERENCES, Kind

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[3]
REFUSES_AS_LATE = re.compile(r"may_be_late\(|fence\.check\(|\)\.check\(call|order\.admits\(|\.is_late\(")


def test_each_row_has_a_name_of_its_own_and_files_that_exist() -> None:
    assert len({row.name for row in DIFFERENCES}) == len(DIFFERENCES)
    assert [file for row in DIFFERENCES for file in row.files if not (ROOT / file).is_file()] == []


def test_a_refusal_that_counts_on_a_retry_names_its_code_and_says_what_the_clients_do() -> None:
    assert [row.name for row in DIFFERENCES if row.kind is Kind.RETRY and not (row.errors and row.clients)] == []


def test_each_file_that_refuses_late_requests_is_in_the_table() -> None:
    sources = (ROOT / "node" / "kafka").rglob("*.py")
    refusing = {str(file.relative_to(ROOT)) for file in sources if REFUSES_AS_LATE.search(file.read_text())}
    assert refusing
    assert refusing <= {file for row in DIFFERENCES for file in row.files}
