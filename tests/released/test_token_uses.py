"""The file `token-uses` as a node of 0.20.0 has written it. The recorded clusters run without access control."""

import pytest

from penstock.internal.v1.conditions_pb2 import AccessReport
from penstock.node.guard.access.token_uses import TokenUse, TokenUseTable
from penstock.node.process.message_file import load_message

pytestmark = pytest.mark.long

WRITTEN = "36a9e38b1a240a1064323233333264653664636237633735108799acf3ad34188be9cbf3ad3420988708"


def test_the_uses_of_tokens_are_read(tmp_path):
    file = tmp_path / "token-uses"
    file.write_bytes(bytes.fromhex(WRITTEN))
    uses = TokenUseTable(int)
    uses.merge(load_message(file, AccessReport).token_uses)
    assert uses.settled() == {"d22332de6dcb7c75": TokenUse(1_799_027_887_239, 1_799_028_405_387, 131_992)}
