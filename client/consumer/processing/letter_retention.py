"""Keeps the cluster's default retention from deleting the dead letters of a consumer group.

The cluster knows the dead-letter topics of queues. Those of groups are ordinary topics to it, so their writer tells it.
"""

import logging

from penstock.client.network.retry import CallRetryPolicy
from penstock.client.network.session import ClientSession
from penstock.protocol.errors import PenstockError
from penstock.protocol.printable import command_line
from penstock.v1 import topic_service_pb2 as pb

TIMEOUT_MS = 5_000
"""How long the first dead letter of a process may wait for the change."""
_LOG = logging.getLogger("penstock.client")


async def end_default_retention(session: ClientSession, topic: str) -> None:
    """Take the limits from a topic that nobody has named for it, or log how. `session` has just written to it."""
    known = session.metadata.catalog.topics.get(topic)
    if known is None or not (defaults := known.default_retention):
        return
    request, policy = pb.AlterTopicRequest(name=topic, reset=defaults.fields), CallRetryPolicy(TIMEOUT_MS, write=True)
    try:
        await session.caller.call(lambda c: c.topics.AlterTopic, request, pb.AlterTopicResponse, policy)
    except PenstockError as error:
        options = " ".join(f"--reset {name}" for name in defaults.settings)
        alter = command_line("penstock topic alter", topic, options=options)
        _LOG.warning(
            "the default retention deletes dead letters. To keep them, run `%s`. This process cannot: %s", alter, error
        )
