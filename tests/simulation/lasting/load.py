"""Traffic that comes at its own pace, whether or not the cluster keeps up. Only it shows that a link is slow."""

import asyncio
from functools import partial

from penstock.client import Producer
from penstock.protocol.reasons import Outcome as Effect
from tests.simulation.cluster.history import Outcome, Sent
from tests.simulation.cluster.process import CLOSE_TIMEOUT_S
from tests.simulation.lasting.clients import ORDERS, SteadyClient
from tests.simulation.lasting.demands import BOUND_S

RECORD_BYTES, EVERY_S = 50_000, 0.5
"""Each partition gets about twice what a connection carries that loses 12 % of its packets."""
LOAD_S = 150.0
"""The load ends after this time, which includes the first return of a slow leader, to bound the world's memory."""
PACE_S, JUDGED_S = 10.0, 45.0
"""From BOUND_S after the onset, no record waits for longer than PACE_S. That is judged for JUDGED_S, because a leader
that looks well without its partitions is tried again later."""


class LoadWriter(SteadyClient):
    """One Producer, which writes to each partition of ORDERS while the faults stay."""

    def __init__(self, site, world):
        super().__init__(site, world)
        self._waiting = {}

    async def work(self):
        # With one record in a batch, little is in flight. So followers catch up again and again, as on real nodes, and
        # no partition stays below its minimum for long enough to be rescued.
        producer = Producer(self.site.bootstrap, batch_bytes=RECORD_BYTES + 1_000)
        producer._dependencies = self.dependencies()
        await producer.open()
        world, onset, key = self.world, self.now, self.rng.randbytes(RECORD_BYTES)
        while world.lasting.are_on and world.truth.stopped is None and self.now < onset + LOAD_S:
            for partition in range(world.options.partitions):
                sent = Sent(self.name, self.value(), ORDERS, partition, "all", idempotent=True, began=self.now)
                self.history.sent.append(sent)
                self._waiting[sent.value] = sent
                producer.send_nowait(
                    ORDERS, sent.value, key=key, partition=partition, on_delivery=partial(self._on_delivery, sent)
                )
            if 0 <= self.now - onset - BOUND_S < JUDGED_S:
                self._judge()
            await asyncio.sleep(EVERY_S)
        await self.stopping.wait()
        await producer.close(CLOSE_TIMEOUT_S)

    def _on_delivery(self, sent, delivery, error):
        del self._waiting[sent.value]
        sent.ended = self.now
        if error is None:
            sent.outcome, sent.at_partition, sent.offset = Outcome.ACKED, delivery.partition, delivery.offset
            sent.topic_id = self.world.checks.image.topic_ids[ORDERS]
        else:
            sent.outcome = Outcome.UNKNOWN if error.outcome is Effect.UNKNOWN else Outcome.FAILED

    def _judge(self):
        world, image = self.world, self.world.checks.image
        for sent in self._waiting.values():
            info = image.partition(image.topic_ids[ORDERS], sent.partition)
            if self.now - sent.began > PACE_S and world.truth.is_covered(info.replicas):
                state = f"{ORDERS}-{sent.partition} has leader {info.leader}, ISR {list(info.isr)}"
                world.demands.breach("L1-pace", f"a record waits since {sent.began:.1f}, at {self.now:.1f} ({state})")
