"""UndrainBroker answers only when the node serves again."""

import asyncio
from types import SimpleNamespace

from penstock.node.services.admin.cluster_service import UndrainBrokerHandler
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.view import MetadataCache
from penstock.v1.cluster_service_pb2 import UndrainBrokerRequest


def image(version, *, draining):
    return MetadataImage(version, nodes={2: SimpleNamespace(node_epoch=version, draining=draining)})


async def test_the_answer_waits_for_the_controllers_answer_that_comes_after_the_metadata():
    view, asked, serving = MetadataCache(image(7, draining=True)), asyncio.Event(), []

    def is_serving():
        asked.set()
        return bool(serving)

    def register_again():
        view.publish(image(19, draining=False))

    handler = UndrainBrokerHandler(2, MetadataReader(view, lambda: True), lambda: None, register_again, is_serving)
    context = SimpleNamespace(time_remaining=lambda: None)
    call = asyncio.create_task(handler.undrain(UndrainBrokerRequest(node_id=2), context))
    question = asyncio.create_task(asked.wait())
    await asyncio.wait([call, question], return_when=asyncio.FIRST_COMPLETED)
    assert not call.done()
    serving.append(True)
    answer = await call
    assert (answer.was_draining, answer.metadata_version) == (True, 19)
