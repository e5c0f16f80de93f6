"""The limits in docs/reference/limits.md and docs/reference/schemas.md are those of the code."""

import pytest

from penstock.client.schemas.avro_limits import MAX_EMPTY_ITEMS
from penstock.mirror.schemas.contents import MAX_SOURCE_SCHEMA_BYTES
from penstock.mirror.schemas.registry_http import MAX_ANSWER_BYTES
from penstock.node.cluster.peers import MAX_STREAMS_BETWEEN_NODES
from penstock.node.console import listener as console
from penstock.node.kafka import shared_limits as shared
from penstock.node.kafka.server import frames, listener_state
from penstock.node.kafka.shares import membership, session
from penstock.node.network import http_server as http
from penstock.node.requests.validation import HEADERS_IN_LOOP, RECORDS_IN_LOOP
from penstock.node.schemas.json.parsing import MAX_NODES
from penstock.node.schemas.protobuf.compiler import MAX_IMPORT_DEPTH, MAX_TYPES
from penstock.protocol import limits
from penstock.protocol.text_files import MAX_FILE_BYTES
from tests.docs.repository import ROOT

pytestmark = pytest.mark.long

PHRASES = {
    "docs/reference/limits.md": (
        f"{frames.MAX_FRAME_BYTES >> 20} MiB for `Produce`, {frames.MAX_OTHER_BYTES >> 20} MiB for others",
        f"| {listener_state.BASE_ITEMS:,}, and one more",
        f"| {shared.MAX_POLLS_BYTES >> 20} MiB; {shared.LARGE_POLLS_BYTES >> 20} MiB for one",
        f"have not taken | {shared.SHORT_RESPONSE_BYTES >> 20} MiB |",
        f"| {shared.FULL_RESPONSE_BYTES >> 20} MiB | larger batches wait",
        f"| {shared.MAX_RESPONSES_BYTES >> 20} MiB | the clients",
        f"fetch sessions | {shared.MAX_SESSION_PARTITIONS:,} |",
        f"{RECORDS_IN_LOOP:,} records and {HEADERS_IN_LOOP:,} headers |",
        f"| members of a group | {limits.MAX_GROUP_MEMBERS:,} |",
        f"{membership.MAX_MEMBERS:,} at a node, which name {membership.MAX_SUBSCRIPTIONS:,} topics",
        f"fetches there | {session.MAX_SESSIONS:,},",
        f"the newest {session.MAX_SESSION_LEASES:,} of a session, {session.MAX_LEASES:,} at a node",
        f"| {limits.MAX_KEPT_QUEUE_SETTINGS}, of {limits.MAX_KEPT_QUEUE_SETTING} characters each",
        f"{http.MAX_HEAD_LINES} lines, {http.MAX_BLANKS} spaces",
        f"| {http.MAX_HELD_BYTES >> 20} MiB | stalled connections end",
        f"| {http.SMALL_BODY_BYTES >> 10} KiB and {console.MAX_SMALL_VALUES:,} JSON values |",
        f"| {http.MAX_BODY_BYTES >> 20} MiB and {console.MAX_VALUES:,} values |",
        f"to another node | {MAX_STREAMS_BETWEEN_NODES:,}.",
        f"a PEM file | {MAX_FILE_BYTES >> 20} MiB |",
        f"{MAX_ANSWER_BYTES >> 20} MiB in one answer, and {MAX_SOURCE_SCHEMA_BYTES >> 20} MiB of schemas",
    ),
    "docs/reference/schemas.md": (
        f"of its references | {MAX_NODES:,} |",
        f"with imported ones | {MAX_TYPES:,} |",
        f"a chain of imports | {MAX_IMPORT_DEPTH} |",
        f"that it decodes | {MAX_EMPTY_ITEMS:,} |",
    ),
}


@pytest.mark.parametrize("page", PHRASES)
def test_the_page_has_the_limits_of_the_code(page):
    text = (ROOT / page).read_text()
    assert not [phrase for phrase in PHRASES[page] if phrase not in text]
