"""An older node drops the topic settings that it does not know, and the client says so."""

import pytest

from penstock.client import Admin, PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.topic_settings import TOPIC_SETTINGS
from tests.client.reference_server import TopicApi

pytestmark = pytest.mark.long

FIELDS = {one.name: one.field for one in TOPIC_SETTINGS if one.feature_level > 1}


@pytest.fixture(autouse=True)
def first_version(monkeypatch):
    """The servers know only the settings of feature level 1."""

    def forgetful(handler):
        async def handle(api, request, context):
            answer = await handler(api, request, context)
            for field in FIELDS.values():
                answer.topic.config.ClearField(field)
            return answer

        return handle

    for name in ("CreateTopic", "AlterTopic"):
        monkeypatch.setattr(TopicApi, name, forgetful(getattr(TopicApi, name)))


@pytest.mark.parametrize(
    ("name", "value"), [("finished_retention_ms", 0), ("value_schema_validation", True), ("min_dirty_ratio", 0)]
)
async def test_a_setting_that_the_answer_lacks_is_an_error(cluster, name, value):
    async with Admin(cluster.bootstrap()) as admin:
        with pytest.raises(PenstockError, match=f"'t' was created without {name}, .* upgrade all nodes") as raised:
            await admin.create_topic("t", config={name: value, "retention_ms": 5})
        assert raised.value.reason is Reason.UNSUPPORTED
        with pytest.raises(PenstockError, match=f"'t' would be altered without {name}, "):
            await admin.alter_topic("t", {name: value}, validate_only=True)


async def test_defaults_need_no_newer_node(cluster):
    defaults = {one.name: one.default for one in TOPIC_SETTINGS if one.name in FIELDS}
    async with Admin(cluster.bootstrap()) as admin:
        assert (await admin.create_topic("t", config=defaults | {"retention_ms": 5})).config.retention_ms == 5
