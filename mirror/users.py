"""Keeps users, tokens, passwords, roles and ACLs in step with a Penstock source. "Here" is the target.

The source's users are passed on unread, so no hash is ever shown. Its ACLs are translated by the rules of `acls`. The
target works out the changes, and touches only what it has copied from this source. Nothing is sent unless the source
has answered in full. Once all topics are promoted, this site is in use, and the source has no more say.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from penstock.backup.plans.acl_text import ANYONE, acl_text
from penstock.client.admin.access import Acl, Identity, UserDescription, acl_of
from penstock.mirror.acls import (
    AclPlan,
    LaterTopics,
    closed_to_anonymous,
    denies_writing,
    held_back,
    limits,
    listed,
    plan_acls,
    spelled_out,
    would_open,
)
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.source import MirrorSource
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TargetTopic, TopicAction, TopicPlan, TopicSelection, selections_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.printable import printable
from penstock.v1 import mirror_service_pb2 as pb

USERS_MS = 2_000
"""The pause between two questions to the source whether its users or ACLs have changed."""
COMPARE_MS = 30_000
"""After this time they are compared in any case, since topics, users and ACLs also change here."""
PROMOTED = "all topics are promoted, so users, ACLs and new topics no longer follow the source. Stop this mirror"
LIMITED = "a denial for everybody limits it"
"""How the reason begins for which an ACL for everybody is left out, also in the answer of a node."""


class UserCopy(NamedTuple):
    """What a copy has changed, or would change. None of it is secret."""

    changes: list[str]
    notes: list[str]
    acls: Sequence[Acl]
    """The translated ACLs."""
    summary: str


class MirrorScope(NamedTuple):
    """What a mirror knows beyond the copies that the target has."""

    selection: TopicSelection | None = None
    plans: Sequence[TopicPlan] = ()


class UserCopier:
    """Reads the source's users and ACLs, and copies them. Its methods raise MirrorError and PenstockError."""

    def __init__(self, source: MirrorSource, target: MirrorTarget) -> None:
        if not isinstance(source, PenstockSource):
            raise MirrorError("Kafka does not hand out its users. --acls copies its ACLs")
        self.found = pb.ReadAccessResponse()
        """The source's last whole answer. It has hashes, and is never logged."""
        self._source = source
        self._target = target
        self._would_open = False

    async def read(self) -> bool:
        """Ask the source. Return whether its users or ACLs may have changed since the last time."""
        answer = await self._source.read_access(self.found.users)
        if not answer.unchanged:
            self._would_open = await would_open(self._source, self._target)
            self.found = answer
        return not answer.unchanged

    async def write(self, present: Mapping[str, TargetTopic], scope: MirrorScope, *, validate_only: bool) -> UserCopy:
        """Copy what was read last. `present` must be fresh: another mirror's new topics must keep their ACLs."""
        users, here = self.found.users, set(await self._target.list_acls())
        plan = plan_followed_acls(map(acl_of, self.found.acls), users.origin, present, here, scope)
        plan = without_stops(plan, present.values(), here, await self._target.identity(), scope.plans)
        plan = closed_to_anonymous(plan, here) if self._would_open else plan
        answer = await self._target.copy_access(users, plan.acls, validate_only=validate_only)
        if answer.outdated:
            users.version = 0  # the next read gets a whole answer
            raise SourceUnavailableError("the source has told an older state of its users than was copied already")
        return _result(answer, plan)

    async def copy(self, scope: MirrorScope, *, validate_only: bool) -> UserCopy:
        """Read and write."""
        await self.read()
        return await self.write(await self._target.topics(), scope, validate_only=validate_only)


def _result(answer: pb.CopyAccessResponse, plan: AclPlan) -> UserCopy:
    changes, notes = list(answer.changes), [f"{one.what} is not copied: {one.reason}" for one in answer.left_out]
    if more := answer.change_count - len(changes):
        changes.append(f"{more:,} more changes")
    if more := answer.left_out_count - len(notes):
        notes.append(f"{more:,} more things about users and ACLs are not copied")
    summary = f"{answer.user_count:,} of the source's users and {answer.acl_count:,} of its ACLs are here"
    return UserCopy([*map(printable, changes)], [*map(printable, [*notes, *plan.notes])], plan.acls, summary)


class UserFollower:
    """The work of `--users`. `tell` hears of each change and problem once, and `leave_out` of a lasting problem."""

    def __init__(
        self,
        source: MirrorSource,
        target: MirrorTarget,
        tell: Callable[[str], None],
        leave_out: Callable[[Sequence[str]], None],
    ) -> None:
        self._copier = UserCopier(source, target)
        self._target = target
        self._tell = tell
        self._leave_out = leave_out
        self._lock = asyncio.Lock()
        self._scope = MirrorScope()
        self._last = UserCopy([], [], (), "")
        self._due_ms = 0
        """When to compare even if the source has not changed."""
        self._covered: set[str] = set()
        """The new topics of the last copy, by their names here."""
        self._is_promoted = False
        self._leftovers: set[bytes] = set()
        """The ids of topics that were promoted before the start, and do not show that this site is in use."""
        self._trouble = ""

    async def start(self, selection: TopicSelection, plans: Sequence[TopicPlan]) -> None:
        """Copy for the first time. Raises MirrorError and PenstockError."""
        self._scope = MirrorScope(selection, plans)
        holding, present = holding_topics(plans), await self._target.topics()
        known = {one.name for one in plans if one.present and one.present.mirror}.union(holding)
        self._leftovers = {one.topic_id for one in present.values() if one.is_promoted and one.name not in known}
        await self._copier.read()
        await self._write()
        if not self._is_promoted:
            self._tell(self._last.summary)

    async def prepare(self, plans: Sequence[TopicPlan]) -> dict[str, str]:
        """Copy the ACLs of new topics. Return why a topic must not be created yet, by its name here."""
        self._scope = self._scope._replace(plans=plans)
        new = _new_topics(plans)
        if not self._is_promoted and self._covered.issuperset(new.values()):
            return {}
        async with self._lock:
            error = await self._follow(is_needed=True)
        if self._is_promoted:
            return dict.fromkeys(new.values(), PROMOTED)
        return {} if error is None else held_back(error, map(acl_of, self._copier.found.acls), new, self._last.acls)

    async def run(self) -> None:
        """Follow until it is cancelled."""
        while True:
            await self._target.clock.sleep_ms(USERS_MS)
            async with self._lock:
                if not self._is_promoted:  # `prepare` notices the end of a drill
                    await self._follow(is_needed=False)

    async def _follow(self, *, is_needed: bool) -> Exception | None:
        """Return the failure. If the source refuses, new topics still get the ACLs that were read before."""
        failure: Exception | None = None
        try:
            if await self._copier.read():
                self._due_ms = 0
        except (MirrorError, PenstockError) as error:
            failure = error
        try:
            if is_needed or (failure is None and self._target.clock.monotonic_ms() >= self._due_ms):
                await self._write()
        except (MirrorError, PenstockError) as error:
            failure = error
        self._note(None if self._is_promoted else failure)
        return failure

    async def _write(self) -> None:
        scope, present = self._scope, await self._target.topics()
        was_promoted = self._is_promoted
        origin = self._copier.found.users.origin
        topics = [one for one in present.values() if one.topic_id not in self._leftovers]
        self._is_promoted = is_promoted(topics, origin, scope.selection)
        if self._is_promoted:
            if not was_promoted:
                self._tell(promoted_text(one.name for one in _copies(topics, origin, scope.selection)))
            return
        self._due_ms = 0
        done = await self._copier.write(present, scope, validate_only=False)
        told = set(self._last.notes)
        for text in (*(f"as at the source: {one}" for one in done.changes), *done.notes):
            if text not in told:
                self._tell(text)
        self._last, self._covered = done, set(_new_topics(scope.plans).values())
        self._due_ms = self._target.clock.monotonic_ms() + COMPARE_MS

    def _note(self, failure: Exception | None) -> None:
        """Tell of a failure once. The texts of a cluster that is down vary, so only the first of them is told."""
        text = f"users and ACLs do not follow the source; trying again: {failure}" if failure else ""
        is_down = isinstance(failure, SourceUnavailableError)
        trouble = "down" if is_down else text
        if trouble != self._trouble:
            self._leave_out([text] if text else [])
            if not self._is_promoted:
                self._tell(text or "users and ACLs follow the source again")
        self._trouble = trouble


# ---- Which ACLs the target needs. Pure.


def plan_followed_acls(
    found: Iterable[Acl], origin: str, present: Mapping[str, TargetTopic], here: Collection[Acl], scope: MirrorScope
) -> AclPlan:
    """Return all ACLs that the target should have of the source `origin`.

    They are those of all its copies here, promoted or not, since several mirrors may share its topics.
    """
    copies = {one.name: name for one in present.values() if (name := one.name_at(origin))}
    new = {name: name_here for name, name_here in _new_topics(scope.plans).items() if name_here not in present}
    names = {name: name_here for name_here, name in sorted(copies.items())} | new
    selections = [*filter(None, [scope.selection]), *selections_of(present[name] for name in copies)]
    later = replace(LaterTopics.of(selections, scope.plans), known=here)
    return plan_acls(found, names, present, here, later)


def without_stops(
    plan: AclPlan, present: Collection[TargetTopic], here: Collection[Acl], mirror: Identity, plans: Iterable[TopicPlan]
) -> AclPlan:
    """Keep new denials of writing from promoted topics: a planned switch stops the source's producers by such denials.

    They still hold for the mirrored topics. One that would stop the mirror is passed on, and the node narrows it.
    """
    promoted = {one.name for one in present if one.is_promoted}
    mirrored = {one.name for one in present if one.mirror} | set(_new_topics(plans).values())
    is_limited = mirror.access_control and not mirror.administrator
    own = {ANYONE, f"User:{mirror.user}", *(f"Role:{role}" for role in mirror.roles)} if is_limited else set()
    known = {*here, *(replace(one, principal=who) for one in here if one.denies and one.copied_from for who in own)}
    denials = [one for one in plan.acls if one.denies and one.operation == "write"]
    stops = [one for one in denials if one not in known and denies_writing(one, promoted)]
    spelled = spelled_out(stops, sorted(mirrored | promoted))
    kept = [one for one in spelled if one.resource_name in mirrored or one in known]
    reasons = dict.fromkeys(stops, "not copied for promoted topics: it would stop their producers")
    for_all = [one for one in stops if one.principal == ANYONE]
    opening = (one for one in plan.acls if not one.denies and one.principal == ANYONE and one not in here)
    reasons |= {one: f"not copied: {LIMITED}" for one in opening if any(limits(stop, one) for stop in for_all)}
    outdated = tuple(f"the ACL that {acl_text(one)} is " for one in denials if one in reasons or one.principal in own)
    notes = [f"the ACL that {acl_text(one)} is {why}" for one, why in reasons.items()]
    notes += [note for note in plan.notes if not note.startswith(outdated)]
    acls = dict.fromkeys([*kept, *(one for one in plan.acls if one not in reasons)])
    return AclPlan(list(acls), plan.left_out + len(reasons), notes)


def holding_topics(plans: Collection[TopicPlan]) -> list[str]:
    """Return the promoted topics that keep a starting mirror from copying users. None do while a topic is mirrored.

    A new topic at the source changes nothing: a lost site that has come back must not decide who logs in here.
    """
    if any(one.present is not None and one.present.mirror for one in plans):
        return []
    return [one.name for one in plans if one.action is TopicAction.SKIP and one.present is not None]


def promoted_text(topics: Iterable[str]) -> str:
    """Say that these promoted topics keep a mirror from copying users, and what to do."""
    return f"{PROMOTED}. To make this site a standby again instead, delete these topics here: {listed(topics)}"


def stale_users(
    users: Iterable[UserDescription], origin: str, topics: Iterable[TargetTopic], selection: TopicSelection
) -> str:
    """Return the warning of a mirror without `--users` about copies of users that no mirror follows, or ""."""
    others = (one for one in topics if one.mirror and (name := one.name_at(origin)) and not selection.wants(name))
    names = [one.name for one in users if origin in one.copied_from or any(origin in t.copied_from for t in one.tokens)]
    if not names or any(one.follows_users for one in others):
        return ""
    return (
        f"users that were copied from this source are no longer kept in step: {listed(names)}. "
        "What is revoked there stays valid here, unless you start the mirror with --users"
    )


def is_promoted(topics: Iterable[TargetTopic], origin: str, selection: TopicSelection | None) -> bool:
    """Return whether the target has copies of the selected topics of the source `origin`, and all are promoted."""
    copies = _copies(topics, origin, selection)
    return bool(copies) and not any(one.mirror for one in copies)


def _copies(topics: Iterable[TargetTopic], origin: str, selection: TopicSelection | None) -> list[TargetTopic]:
    return [one for one in topics if (name := one.name_at(origin)) and (selection is None or selection.wants(name))]


def _new_topics(plans: Iterable[TopicPlan]) -> dict[str, str]:
    return {one.source.name: one.name for one in plans if one.source and one.action is TopicAction.CREATE}
