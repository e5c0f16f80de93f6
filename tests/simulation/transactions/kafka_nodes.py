"""Two nodes that serve Kafka's clients: the real handlers, and connections that get stuck and deliver late."""

import asyncio
import random
from collections import deque
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple

from penstock.node.coordinators.transaction.owners import NO_OWNERS
from penstock.node.kafka import api as kafka_api
from penstock.node.kafka.api import HandlerState, KafkaApi, RequestContext
from penstock.node.kafka.authorization import open_permissions
from penstock.node.kafka.server.versions import APIS
from penstock.node.partitions.transaction_ports import CurrentTransaction, TransactionKey
from penstock.node.requests.validation import no_schemas
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from tests.simulation.transactions.logs import Leader, ReplicatedLog

NODES = 2
VERSIONS = {"Produce": 9, "InitProducerId": 4, "AddPartitionsToTxn": 3, "TxnOffsetCommit": 3, "EndTxn": 3}
"""Those of clients that keep their epoch."""
_APIS = {api.name: api for api in APIS.values()}
LOST = None
"""Instead of an answer: the client has given up the connection."""
Answered = Callable[[Any], None]


class Request(NamedTuple):
    """What a client has sent, and what it does with the answer."""

    api: KafkaApi
    message: Any
    answered: Answered


class Connection:
    """Requests arrive when the world says so, in their order. Answers are in order too."""

    def __init__(self, node: KafkaNode, number: int) -> None:
        self.node = node
        self.info = kafka_api.ConnectionState(number, "127.0.0.1")
        self.is_open = True
        """The client has not given it up."""
        self.sent: deque[Request] = deque()
        """They have not arrived."""
        self._running: deque[tuple[Request, asyncio.Future[Any]]] = deque()

    def send(self, name: str, message: Any, answered: Answered) -> None:
        """The client sends a request."""
        self.sent.append(Request(_APIS[name], message, answered))

    def give_up(self) -> None:
        """The client waits no longer. What it has sent may arrive all the same."""
        self.is_open = False
        for request in [*(one for one, _ in self._running), *self.sent]:
            request.answered(LOST)

    def arrive(self) -> bool:
        """The next request arrives, if the node begins it now."""
        if not self.sent or self.info.is_held:
            return False
        api = self.sent[0].api
        if self._running and not (api.side_by_side and self._running[-1][0].api.side_by_side):
            return False
        request = self.sent.popleft()
        context = RequestContext(VERSIONS[api.name], "app", self.info, self.node.services, open_permissions(api.name))
        work = asyncio.ensure_future(api.handle(request.message, context))
        self._running.append((request, work))
        work.add_done_callback(lambda _: self._answer())
        return True

    def _answer(self) -> None:
        while self._running and self._running[0][1].done():
            request, work = self._running.popleft()
            if self.is_open:
                request.answered(work.result())


class _Services(SimpleNamespace):
    """See node.kafka.api."""

    def __init__(self, image: Callable[[], MetadataImage], **parts: Any) -> None:
        super().__init__(state=HandlerState(), config=SimpleNamespace(limits=NodeLimits()), **parts)
        self._image = image

    @property
    def image(self) -> MetadataImage:
        return self._image()


class KafkaNode:
    """What one node knows of Kafka's clients. It leads each log in every second leader epoch."""

    def __init__(
        self,
        number: int,
        logs: list[ReplicatedLog],
        image: Callable[[], MetadataImage],
        chance: random.Random,
    ) -> None:
        """`logs`: of the transactions, of the offsets, and the outputs."""
        self.number = number
        self.connections = 0
        self._transactions, offsets, *self._outputs = logs
        self._chance: random.Random | None = chance
        coordinators = SimpleNamespace(
            find=partial(self._coordinator, self._transactions), ensure_topic=self._ensure_topic
        )
        groups = SimpleNamespace(coordinators=SimpleNamespace(find=partial(self._group_coordinator, offsets)))
        locator = SimpleNamespace(
            topic_named=partial(_topic_named, image),
            leader_of=self._leader_of,
            schemas=no_schemas,
            owners=NO_OWNERS,
            late_schemas=SimpleNamespace(answer=lambda error: error),
        )
        transactional = SimpleNamespace(coordinators=coordinators, find_present=self._find_present)
        self.services: Any = _Services(image, locator=locator, transactions=transactional, groups=groups)

    def calm(self) -> None:
        """Nothing is refused by chance any more."""
        self._chance = None

    def _happens(self, share: float) -> bool:
        return self._chance is not None and self._chance.random() < share

    def connect(self) -> Connection:
        """A client opens a connection."""
        self.connections += 1
        return Connection(self, self.connections)

    def _here(self, log: ReplicatedLog) -> Leader:
        """Return this node's latest leadership, which may be over. Now and then it does not know of the present one."""
        for leader in (log.leader, *log.former):
            if leader.partition.leader_epoch % NODES == self.number:
                if self._happens(0.08):
                    raise PenstockError(
                        Reason.LEADER_NOT_AVAILABLE, "this node will soon lead the partition; try again"
                    )
                return leader
        raise PenstockError(Reason.NOT_LEADER, "this node does not lead the partition")

    def _leader_of(self, topic_id: bytes, index: int) -> Any:
        return self._here(next(log for log in self._outputs if log.key == (topic_id, index))).partition

    def _group_coordinator(self, log: ReplicatedLog, group_id: str) -> Any:
        coordinator = self._coordinator(log, group_id)
        if coordinator.state.value != "active":
            raise PenstockError(Reason.COORDINATOR_LOADING, "the coordinator does not serve; try again")
        return coordinator

    def _coordinator(self, log: ReplicatedLog, _: str) -> Any:
        try:
            return self._here(log).service
        except PenstockError as error:
            raise PenstockError(Reason.NOT_COORDINATOR, error.message) from error

    async def _find_present(self, transactional_id: str, kept: TransactionKey) -> CurrentTransaction:
        """The coordinator is asked, or one that does not know that it was replaced."""
        if self._happens(0.1):
            raise PenstockError(Reason.COORDINATOR_LOADING, "the coordinator is still loading; try again")
        former = self._transactions.former
        asked = former[0] if former and self._happens(0.1) else self._transactions.leader
        await asyncio.sleep(0.002 if self._happens(0.3) else 0.0)
        found: CurrentTransaction = await asked.service.find_present(transactional_id, kept)
        return found

    async def _ensure_topic(self, *_: object) -> None:
        """It exists."""


def _topic_named(image: Callable[[], MetadataImage], name: str) -> TopicInfo:
    return image().topics[image().topic_ids[name]]
