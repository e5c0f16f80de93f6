"""Compares who may use the mirrored topics at both sites, for the reports that `mirror status` shows.

While a site does not answer, the last result stays and grows older: it is needed most when the source is lost.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace

from penstock.client.admin import Admin
from penstock.client.admin.access import Identity
from penstock.client.errors import AccessDeniedError
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.partition import ComparedAccess, MirrorCoverage
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.quotas import MirroredTopics
from penstock.mirror.rights import MirrorScope, SiteAccess
from penstock.mirror.source import MirrorSource
from penstock.mirror.switch_verdict import SwitchJudge, not_known
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import GroupSelection
from penstock.mirror.waiting import wait_for_event
from penstock.protocol.errors import PenstockError
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1.access_service_pb2 import ListUsersRequest, ListUsersResponse

PAUSE_MS, LONGEST_PAUSE_MS = 10_000, 45_000
PAUSES = 20
"""Between these limits, the pause is so many times as long as the comparison before it."""
USERS_AT_ONCE = 20
"""After so many users, the copying of records gets its turn."""
_OPEN = "a switch would work for the source's users, but this cluster has no access control: all may do everything"
_OPEN_SOURCE = "the source has no access control and this cluster has: give each program a login and ACLs here"


class SwitchCheck:
    """The task that compares the sites. It writes its result to `coverage`, and `tell` hears of each change."""

    def __init__(
        self,
        source: MirrorSource,
        target: MirrorTarget,
        coverage: MirrorCoverage,
        tell: Callable[[str], None],
        groups: GroupSelection | None = None,
    ) -> None:
        self._source = source
        self._target = target
        self._coverage = coverage
        self._tell = tell
        self._groups = groups or GroupSelection()
        self._scope: MirrorScope | None = None
        self._has_new_topics = asyncio.Event()
        self._failing_count = 0
        self._there, self._here = _SiteReader(), _SiteReader()
        self._judged: tuple[object, pb.AccessComparison] | None = None
        """All that the last result depends on, and that result."""

    def note_topics(self, topics: MirroredTopics) -> None:
        """Note the result of a comparison of the topics."""
        if self._scope is None or self._scope.names != topics.names:
            self._has_new_topics.set()
        copies = [one for one in topics.present.values() if one.mirror and one.name_at(topics.cluster_id)]
        follows_users = any(one.follows_users for one in copies) if copies else None
        self._scope = MirrorScope(
            topics.names, topics.selection, self._groups, set(topics.present), topics.cluster_id, follows_users
        )

    async def run(self) -> None:
        """Compare until it is cancelled."""
        clock = self._target.clock
        while True:
            began_ms = clock.monotonic_ms()
            self._has_new_topics.clear()
            if self._scope is None or (result := await self._attempt(self._scope)) is None:
                await wait_for_event(self._has_new_topics, PAUSE_MS)
                continue
            self._coverage.access = ComparedAccess(result, began_ms)
            self._tell_of_change(result)
            pause_ms = min(LONGEST_PAUSE_MS, PAUSES * (clock.monotonic_ms() - began_ms))
            await clock.sleep_ms(pause_ms)
            await wait_for_event(self._has_new_topics, max(0, PAUSE_MS - pause_ms))

    def _tell_of_change(self, result: pb.AccessComparison) -> None:
        if result.verdict == pb.ACCESS_VERDICT_UNKNOWN or result.user_count == self._failing_count:
            return
        self._failing_count = result.user_count
        failure = f"a switch would fail for {result.user_count:,} of the source's users: see `penstock mirror status`"
        self._tell(failure if result.user_count else "a switch would work for the source's users now")

    async def _attempt(self, scope: MirrorScope) -> pb.AccessComparison | None:
        """Return a new result, or None if a site does not answer. The mirror's other tasks report that."""
        try:
            return await self._compare(scope)
        except AccessDeniedError as error:
            return not_known(f"the mirror's users need DESCRIBE on the cluster at both sites: {error.message}")
        except SourceUnavailableError, PenstockError:
            return None
        except MirrorError as error:
            return not_known(str(error))

    async def _compare(self, scope: MirrorScope) -> pb.AccessComparison:
        admin = self._source.admin if isinstance(self._source, PenstockSource) else None
        writer, reader = await self._target.identity(), None if admin is None else await admin.identity()
        if not writer.access_control:
            notes = [_OPEN] if reader is not None and reader.access_control else []
            return pb.AccessComparison(verdict=pb.ACCESS_VERDICT_OPEN, notes=notes)
        if admin is None or reader is None:
            source = SiteAccess({}, (await self._source.acls())[0], await self._source.requires_login())
        elif reader.access_control:
            source = await self._there.read(admin, reader)
        else:
            return not_known(_OPEN_SOURCE)
        own_users = {one.user for one in (reader, writer) if one is not None and one.method}
        return await self._judge(source, await self._here.read(self._target, writer), scope, own_users)

    async def _judge(
        self, source: SiteAccess, here: SiteAccess, scope: MirrorScope, own_users: set[str]
    ) -> pb.AccessComparison:
        """Judge each user, unless nothing has changed and no token has ended since the last time."""
        now_ms = self._target.clock.wall_ms()
        ends = (token.expires_ms for site in (source, here) for user in site.users.values() for token in user.tokens)
        basis = (source, here, scope, own_users, sum(end is not None and end <= now_ms for end in ends))
        if self._judged is None or self._judged[0] != basis:
            judge = SwitchJudge(source, here, scope, own_users, now_ms)
            for number, user in enumerate(judge.users()):
                if number % USERS_AT_ONCE == 0:
                    await asyncio.sleep(0)
                judge.judge(user)
            self._judged = basis, judge.result(is_kafka=not isinstance(self._source, PenstockSource))
        return self._judged[1]


class _SiteReader:
    """Reads the users and ACLs of a cluster. While its metadata has the same version, that takes one small request."""

    def __init__(self) -> None:
        self._version: int | None = None
        self._site = SiteAccess({}, ())

    async def read(self, admin: Admin, identity: Identity) -> SiteAccess:
        caller = admin._caller  # noqa: SLF001 - `Admin` does not tell the version
        request = ListUsersRequest(page_size=1, min_metadata_version=caller.version)
        version = (await caller.read(lambda c: c.access.ListUsers, request, ListUsersResponse)).metadata_version
        if version != self._version:
            caller.version = max(caller.version, version)  # the lists may come from other nodes
            users = await admin.list_users(with_configured_administrators=True)
            self._site = SiteAccess({user.name: user for user in users}, await admin.list_acls())
            self._version = version
        return replace(self._site, requires_login=identity.require_login)
