"""A share request is not held back before it begins, so one that is refused must wait for the quota itself."""

from types import SimpleNamespace

import pytest

from penstock.node.kafka import throttling
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.server.versions import APIS
from penstock.protocol.reasons import Reason
from tests.kafka.listener.test_expected_codes import Refusing

pytestmark = pytest.mark.long


@pytest.mark.parametrize("key", sorted(throttling.PAUSE_THEMSELVES))
async def test_asking_in_vain_does_not_escape_the_quota_of_requests(key, monkeypatch):
    async def sleep(pause_s):
        pauses.append(pause_s)

    pauses, api = [], APIS[key]
    context = Refusing(Reason.NOT_LEADER, api.last, api.name).context
    meter = SimpleNamespace(user="ANONYMOUS", client_id=context.client_id, pause_s=lambda _: 3.0)
    context.services.quotas.table, context.connection.meter = lambda: True, meter
    monkeypatch.setattr(throttling, "asyncio", SimpleNamespace(sleep=sleep))
    answer = await api.handle(api.request.message("g", "m", 1), context)
    assert (answer.error_code, pauses) == (ErrorCode.SHARE_SESSION_NOT_FOUND, [3.0])
