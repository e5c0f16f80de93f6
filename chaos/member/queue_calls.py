"""Reports the Take and Settle calls of a chaos run's queue worker, with their answers, for the run's history."""

from collections.abc import Awaitable, Callable, Mapping

from penstock.chaos.history import value_of
from penstock.chaos.member.jobs import Taken, WorkerVoice
from penstock.v1 import queue_service_pb2 as pb

ACTIONS: Mapping[str, pb.SettlementAction.ValueType] = {
    name.removeprefix("SETTLEMENT_ACTION_").lower(): number for name, number in pb.SettlementAction.items()
}
_ACTION_NAMES = {number: name for name, number in ACTIONS.items()}
_RESULT_NAMES = {
    number: name.removeprefix("SETTLEMENT_RESULT_").lower() for name, number in pb.SettlementResult.items()
}


class QueueCalls:
    """Makes a worker's calls of QueueService, and reports them with their answers."""

    def __init__(self, voice: WorkerVoice) -> None:
        self._voice = voice
        self._taken: dict[bytes, Taken] = {}
        """The deliveries, by receipt."""

    def taken(self, receipt: bytes) -> Taken:
        """Return how the history names a delivery."""
        return self._taken[receipt]

    async def make[Response: (pb.TakeResponse, pb.SettleResponse)](
        self, request: pb.TakeRequest | pb.SettleRequest, send: Callable[[], Awaitable[Response]]
    ) -> Response:
        """Make one call by `send`, and return its answer."""
        rows = [
            (self._taken[one.receipt], _ACTION_NAMES[one.action], one.delay.ToMilliseconds() / 1000)
            for one in request.settlements
        ]
        number = self._voice.settles(rows) if rows else None
        began = self._voice.now()
        try:
            response = await send()
        except BaseException as error:
            if number is not None:
                self._voice.not_settled(number, error)
            raise
        if number is not None:
            self._voice.settled(number, [_RESULT_NAMES[result] for result in response.results])
        self._report_jobs(began, response)
        return response

    def _report_jobs(self, began: float, response: pb.TakeResponse | pb.SettleResponse) -> None:
        if not isinstance(response, pb.TakeResponse) or not response.jobs:
            return
        jobs = [(job.topic, job.partition, job.offset, value_of(job.value), job.deliveries) for job in response.jobs]
        lease_s, waited_s = response.lease.ToMilliseconds() / 1000, response.waited.ToMilliseconds() / 1000
        taken = self._voice.took(began, jobs, lease_s=lease_s, waited_s=waited_s)
        self._taken.update(zip((job.receipt for job in response.jobs), taken, strict=True))
