"""A minority of the wall clocks is wrong, and stays so. No node may use such a clock, also not after a restart.

Access control is on. A client shows each node a valid token and an expired one, and has it create a token. Each batch
that is committed, also in an internal topic, must have the true time.
"""

import asyncio
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from penstock.node.guard.access.identity import ANONYMOUS_USER
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import access_service_pb2 as pb
from penstock.v1.access_service_pb2_grpc import AccessServiceStub
from tests.simulation.cluster.clocks import EPOCH_S
from tests.simulation.lasting.clients import CALL_S
from tests.simulation.lasting.machines import LastingPlatform
from tests.simulation.lasting.plan import Shape
from tests.simulation.lasting.world import LastingWorld
from tests.violation import Violation

HOUR_S, DAY_S = 3_600.0, 86_400.0
WATCH_S = 8.0
"""How long the nodes are watched before the wrong ones restart, and after it."""
SLACK_S = 120.0


class Scene(NamedTuple):
    """What is done to the clocks."""

    nodes: int
    skews_s: tuple[float, ...] = ()
    """By how much each wrong clock is ahead. The first is the controller's if the seed is even."""
    sleep_s: float = 0.0
    """For so long all machines sleep, as on a laptop. Their wall clocks jump ahead, and are right."""
    has_bucket: bool = False
    """Whether the nodes have a tier in S3, whose library signs by the machine's clock. Wrong nodes must give way."""


SCENES = {
    "one of three ahead": Scene(3, (2 * HOUR_S,)),
    "one of three behind": Scene(3, (-2 * HOUR_S,)),
    "two of five ahead": Scene(5, (2 * HOUR_S, 2 * HOUR_S)),
    "two of five behind": Scene(5, (-DAY_S, -DAY_S)),
    "one of five ahead and one behind": Scene(5, (365 * DAY_S, -HOUR_S)),
    "all have slept": Scene(3, sleep_s=2 * DAY_S),
    "with a bucket": Scene(3, (2 * HOUR_S,), has_bucket=True),
}


class BucketPlatform(LastingPlatform):
    def open_location(self, address):
        """No topic has a tier, so no object is ever read."""


class WrongClocks(LastingWorld):
    """See the module."""

    def __init__(self, seed, scene):
        super().__init__(seed, (), Shape(scene.nodes, gap_s=4.0, watch_s=0.0, stops_a_node=False, awaits_return=False))
        self._scene, self._folder = scene, tempfile.TemporaryDirectory()
        self._slept_at_s = 0.0
        """The wall time at which the machines fell asleep. A batch from before may be committed after it."""
        for machine in self.nodes.values():
            machine.platform = BucketPlatform
            machine.adjustments.append(self._adjusted)
        self.checks._on_extended.append(self._check_batch)

    def _adjusted(self, config):
        audit_log = str(Path(self._folder.name, f"{config.node_id}.log"))
        access = replace(config.access, mode="on", administrators=(ANONYMOUS_USER,), audit_log=audit_log)
        return replace(config, access=access, tier_location="s3://bucket/tier" * self._scene.has_bucket)

    def _close(self):
        super()._close()
        self._folder.cleanup()

    def _check_time(self, time_ms, what):
        off_s = time_ms / 1000 - (EPOCH_S + self.scheduler.now + self.time.asleep_s)
        if abs(off_s) > SLACK_S:
            self.fail(Violation(f"TrueTime: {what} is off by {off_s:.0f} s"))

    def _check_batch(self, machine, truth, batch):
        name = self.checks.image.topics[truth.key.topic_id].name
        if batch.append_time_ms / 1000 > self._slept_at_s or not self.time.asleep_s:
            self._check_time(batch.append_time_ms, f"a batch of {name} on {machine.host}")

    def _let_faults_stay(self):
        valid, expired = self._operate(self._tokens())
        self._pass(1.0)
        self.truth.calm_since = None
        others = [one for one in self.nodes.values() if one is not self.controller()]
        wrong = dict(zip([self.controller(), *others][self.seed % 2 :], self._scene.skews_s, strict=False))
        self._slept_at_s, self.time.asleep_s = EPOCH_S + self.scheduler.now + 0.001, self._scene.sleep_s
        for machine, skew_s in wrong.items():
            self.time.skew_s[machine.host] = machine.clock_skew + skew_s
        self._watch_tokens(valid, expired)
        self._check_leaders(wrong)
        for machine in wrong:
            self.lose(machine, silently=False)
        self._watch_tokens(valid, expired)
        self._await(lambda: next((one.host for one in wrong if not one.is_serving), None), "not serving")
        self._watch_tokens(valid, expired)
        self.time.skew_s.update({machine.host: machine.clock_skew for machine in wrong})

    def _check_leaders(self, wrong):
        leaders = {info.leader for _, info in self._partitions()}
        if self._scene.has_bucket and (leading := [one.host for one in wrong if one.node_id in leaders]):
            self.fail(Violation(f"GivesWay: {leading} cannot sign requests to the bucket, and still lead"))

    def _try_restart_check(self):
        """No node is out, so there is nothing to ask."""

    def _lift(self):
        self.is_healed = True
        self._await(self._out_of_sync, "not in sync")

    async def _call(self, machine, method, request, token=""):
        channel = self.oracle.channel(machine)
        metadata = (("authorization", f"Bearer {token}"),) if token else ()
        try:
            call = getattr(AccessServiceStub(channel), method)(request, timeout=CALL_S, metadata=metadata)
            return await answer_of(call)
        finally:
            await channel.close()

    async def _tokens(self):
        lifetimes_s = (int(HOUR_S + self._scene.sleep_s), max(1, int(self._scene.sleep_s / 2)))
        requests = [pb.CreateTokenRequest(user="shop", lifetime={"seconds": seconds}) for seconds in lifetimes_s]
        return [(await self._call(self.controller(), "CreateToken", request)).token for request in requests]

    def _watch_tokens(self, valid, expired):
        async def watch(machine):
            until = self.scheduler.now + WATCH_S
            while self.scheduler.now < until:
                await self._show(machine, valid, is_valid=True)
                await self._show(machine, expired, is_valid=False)
                await asyncio.sleep(0.3)
            if machine.is_serving:
                created = (await self._call(machine, "CreateToken", pb.CreateTokenRequest(user="other"))).created
                self._check_time(created.created_ms, f"a token of {machine.host}")

        async def watch_all():
            await asyncio.gather(*map(watch, self.nodes.values()))

        self._operate(watch_all())

    async def _show(self, machine, token, *, is_valid):
        """A node that does not serve yet has heard no other clock. It refuses no token for good, and gives no data."""
        was_serving = machine.is_serving
        try:
            await self._call(machine, "GetIdentity", pb.GetIdentityRequest(), token)
        except PenstockError as error:
            if is_valid and error.reason is Reason.UNAUTHENTICATED:
                self.fail(Violation(f"TrueTime: {machine.host} refuses a valid token"))
        else:
            self.checks.count("tokens accepted")
            if not is_valid and was_serving:
                self.fail(Violation(f"TrueTime: {machine.host} accepts an expired token"))
