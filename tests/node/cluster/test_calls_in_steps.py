"""A call that takes several commands does not say that nothing happened when the controller is lost between them."""

from types import SimpleNamespace
from unittest import mock

import pytest

from penstock.internal.v1 import controller_pb2, metadata_pb2
from penstock.node.cluster.metadata_restore import MetadataRestorer
from penstock.node.requests.queues.changes import QueueChanges
from penstock.node.services.admin.backup_service import BackupService
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.command import SUPPORTED_LEVEL
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.queues import QueueSettings
from penstock.raft.metadata.view import MetadataCache
from penstock.v1.backup_service_pb2 import RestoreMetadataRequest
from tests.node.schemas.schema_node import SchemaNode

STALE = {"refusal": metadata_pb2.REFUSAL_STALE}
"""Also the answer to the repetition of a command that was applied."""
IMAGE = MetadataImage(feature_level=SUPPORTED_LEVEL)


def lost_after(response):
    return mock.AsyncMock(side_effect=[response, PenstockError(Reason.NO_CONTROLLER, "none is elected")])


def queue_changes():
    controller = SimpleNamespace(change_queue=lost_after(controller_pb2.ChangeQueueResponse(result=STALE)))
    coordinators = SimpleNamespace(check_serving=lambda: None, ensure_topic=mock.AsyncMock())
    router = SimpleNamespace(info=lambda _: SimpleNamespace(settings=QueueSettings(), queue_epoch=1))
    return QueueChanges(MetadataCache(IMAGE), controller, mock.AsyncMock(), coordinators, router)


async def create_queue():
    await queue_changes().create("q", QueueSettings(), None, 60.0, validate_only=False)


async def alter_queue():
    await queue_changes().alter("q", lambda settings: settings, None, 60.0, validate_only=False)


async def register_schema():
    node = SchemaNode()
    node.alter_schemas = lost_after(controller_pb2.AlterSchemasResponse(result=STALE))
    await node.register("s", '"int"')


async def restore_metadata():
    view, controller = (
        MetadataCache(IMAGE),
        SimpleNamespace(alter_access=lost_after(controller_pb2.AlterAccessResponse())),
    )
    service = BackupService(
        None, MetadataReader(view, lambda: True), MetadataRestorer(view, controller), None, None, None
    )
    users = [metadata_pb2.MetadataCommand(alter_users={"changes": [{"name": name}]}) for name in "ab"]
    request = RestoreMetadataRequest(entries=[user.SerializeToString() for user in users])
    await service.restore_metadata(request, SimpleNamespace(time_remaining=lambda: None))


@pytest.mark.parametrize("call", [create_queue, alter_queue, register_schema, restore_metadata])
async def test_the_outcome_is_unknown(call):
    with pytest.raises(PenstockError, match="none is elected") as raised:
        await call()
    assert raised.value.reason is Reason.OUTCOME_UNKNOWN


async def test_a_schema_that_the_metadata_does_not_show_in_time_is_not_reported_as_refused():
    node = SchemaNode()
    shown, node.view.publish = node.view.wait_for, lambda _: None
    node.view.wait_for = lambda version, _: shown(version, 0)
    with pytest.raises(PenstockError) as raised:
        await node.register("s", '"int"')
    assert "s" in node.world.image.schemas.subjects
    assert raised.value.reason is Reason.OUTCOME_UNKNOWN
