"""Translates and adds the ACLs of a mirror's source. Nobody gets more rights to the copies than at the source.

A mirror copies topics from a source cluster to a target cluster, and "here" means the target. ACLs of topics are
renamed like the topics, and those of topics that the mirror would not copy are left out. A deny ACL is never left
out if an allow ACL that it restricts is copied. In the target, no ACL is removed, nobody becomes an administrator, and
nobody gets a right to a topic that is not mirrored. Callers without a login get nothing, unless the source admits them.
"""

import ipaddress
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import astuple, dataclass, replace
from itertools import product
from typing import NamedTuple

from penstock.backup.copies.denials import concerns, lacking_denials, with_inherited
from penstock.backup.plans.acl_text import ANONYMOUS, ANYONE, acl_text, kept_note
from penstock.client.admin import Admin
from penstock.client.admin.access import CLUSTER_NAME, OPERATIONS, RESOURCE_TYPES, Acl
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.source import MirrorSource
from penstock.mirror.topics import TopicAction, TopicPlan, TopicSelection
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_ACLS, MAX_USER_NAME
from penstock.protocol.printable import command_line, printable, shell_word
from penstock.protocol.wording import some

ACLS_IN_REQUEST = 200
NAMED = 10
"""One note names at most this many principals or resources."""
ANY = "*"
_COMMON_NAME = re.compile(r'User:CN=([^,+=\\"*]+)')
_COPIED = frozenset({TopicAction.CREATE, TopicAction.CONTINUE})
_IMPLIED_BY = {"describe": {"read", "write", "delete", "alter"}, "describe_configs": {"alter_configs"}}


@dataclass(frozen=True, slots=True)
class AclCopy:
    """What copying the ACLs did, or would do."""

    added: int
    """The number of ACLs that are new in the target. One ACL of the source may become several."""
    present: int
    """ACLs that were here already."""
    left_out: int
    """ACLs of the source that are not copied."""
    notes: Sequence[str] = ()
    """Sentences that the operator must see, the most urgent first."""
    added_names: Sequence[str] = ()
    planned: Sequence[Acl] = ()
    """The ACLs that were added, or were here already."""


@dataclass(frozen=True, slots=True)
class LaterTopics:
    """The topics that will be copied under their own names, if the source gets them. By default there are none."""

    selections: Sequence[TopicSelection] = ()
    left_out: Collection[str] = ()
    """Topics that the source has already, and that are not copied although they are selected."""
    known: Collection[Acl] = ()
    """ACLs whose topics are expected in any case, because a mirror with another selection may have copied them."""

    @classmethod
    def of(cls, selections: Sequence[TopicSelection], plans: Iterable[TopicPlan]) -> LaterTopics:
        """Return them for a mirror with these plans."""
        left_out = (one for one in plans if one.action in {TopicAction.SKIP, TopicAction.TAKEN})
        return cls(selections, {one.source.name for one in left_out if one.source})

    def include_all(self, acl: Acl) -> bool:
        """Return whether they include all new topics that an ACL concerns."""
        if _is_pattern(acl):
            return acl in self.known or any(one.wants_all(_prefix_of(acl)) for one in self.selections)
        name = acl.resource_name
        is_wanted = acl in self.known or any(one.wants(name) and name not in one.renames for one in self.selections)
        return is_wanted and name not in self.left_out

    def include_some(self, acl: Acl) -> bool:
        """Return whether they may include a topic that an ACL concerns."""
        if _is_pattern(acl):
            return any(one.may_want(_prefix_of(acl)) for one in self.selections)
        return self.include_all(acl)


NO_LATER_TOPICS = LaterTopics()


class AclPlan(NamedTuple):
    """The ACLs that the target needs. Those that deny come first, so that an interrupted copy never allows too much."""

    acls: list[Acl]
    left_out: int
    notes: list[str]


async def copy_acls(
    source: MirrorSource,
    target: Admin,
    names: Mapping[str, str],
    *,
    validate_only: bool,
    later: LaterTopics = NO_LATER_TOPICS,
) -> AclCopy:
    """Add the source's ACLs. It may be repeated. Raises MirrorError and PenstockError.

    `names` maps the source's mirrored topics to their names here. With `validate_only` nothing is changed.
    """
    return await _copy(await _read(source, target), target, names, later, validate_only=validate_only)


class _SourceAcls(NamedTuple):
    acls: list[Acl]
    unsupported_notes: list[str]
    would_open: bool
    """See `would_open`."""


async def _read(source: MirrorSource, target: Admin) -> _SourceAcls:
    return _SourceAcls(*await source.acls(), await would_open(source, target))


async def would_open(source: MirrorSource, target: Admin) -> bool:
    """Return whether an ACL for `ANONYMOUS` admits callers at the target whom the source may refuse."""
    return not (await target.identity()).require_login and await source.requires_login()


async def _copy(
    found: _SourceAcls, target: Admin, names: Mapping[str, str], later: LaterTopics, *, validate_only: bool
) -> AclCopy:
    existing, unsupported_notes = set(await target.list_acls()), found.unsupported_notes
    plan = plan_acls(found.acls, names, [topic.name for topic in await target.list_topics()], existing, later)
    plan = closed_to_anonymous(plan, existing) if found.would_open else plan
    new = [acl for acl in plan.acls if acl not in existing]
    _check_capacity(existing, new)
    notes = [*plan.notes, *unsupported_notes, *(await _target_notes(target, plan.acls) if plan.acls else ())]
    if not validate_only:
        await _add(target, new)
    elif (await target.identity()).access_control:
        notes += unread_notes([*existing, *new], names.values())
    counts = len(new), len(plan.acls) - len(new), plan.left_out + len(unsupported_notes)
    return AclCopy(*counts, tuple(map(printable, notes)), tuple(map(acl_text, new)), plan.acls)


def _check_capacity(existing: Collection[Acl], new: Collection[Acl]) -> None:
    if new and len(existing) + len(new) > MAX_ACLS:
        text = f"this cluster would have {len(existing) + len(new)} ACLs, the limit is {MAX_ACLS}"
        raise MirrorError(f"{text}: replace some at the source with prefixed ones, or mirror fewer topics")


async def _add(target: Admin, acls: Sequence[Acl]) -> None:
    for first in range(0, len(acls), ACLS_IN_REQUEST):
        await target.add_acls(acls[first : first + ACLS_IN_REQUEST])


class AclAdder:
    """The work of `--acls`: adds the source's ACLs at the start, and then those of each new topic.

    It adds no ACL twice, so what the operator removes here stays away while it runs.
    """

    def __init__(self, source: MirrorSource, target: Admin, tell: Callable[[str], None]) -> None:
        self._source = source
        self._target = target
        self._tell = tell
        self._found = _SourceAcls([], [], would_open=False)
        self._planned: set[Acl] = set()
        self._covered: set[str] = set()
        """The topics that have their ACLs, by their names at the source."""
        self._trouble = ""

    async def start(self, selection: TopicSelection, plans: Sequence[TopicPlan]) -> None:
        """Add the ACLs of the present topics and of the selection. Raises MirrorError and PenstockError."""
        later = LaterTopics.of([selection], plans)
        names = {one.source.name: one.name for one in plans if one.source and one.source.name not in later.left_out}
        self._found = await _read(self._source, self._target)
        copied = await _copy(self._found, self._target, names, later, validate_only=False)
        self._planned, self._covered = set(copied.planned), set(names)
        self._tell(f"ACLs: {copied.added:,} added, {copied.present:,} here already, {copied.left_out:,} left out")
        for note in (*copied.notes, *(f"added the ACL that {name}" for name in copied.added_names)):
            self._tell(note)

    async def prepare(self, plans: Sequence[TopicPlan]) -> dict[str, str]:
        """Add the ACLs of new topics. Return why a topic must not be created yet, by its name here."""
        names = {one.source.name: one.name for one in plans if one.source and one.action in _COPIED}
        self._covered &= {one.source.name for one in plans if one.source}
        if not (new := {name: here for name, here in names.items() if name not in self._covered}):
            return {}
        try:
            await self._cover(new)
        except (MirrorError, PenstockError) as error:
            trouble = f"cannot add the ACLs of new topics; trying again: {error}"
            if trouble != self._trouble:
                self._tell(trouble)
            self._trouble = trouble
            return held_back(error, self._found.acls, new, self._planned)
        self._covered |= new.keys()
        self._trouble = ""
        return {}

    async def _cover(self, names: Mapping[str, str]) -> None:
        try:
            self._found = await _read(self._source, self._target)
        except SourceUnavailableError:
            raise
        except MirrorError as error:
            self._tell(f"new topics get the ACLs that were read before: {error}")
        existing = set(await self._target.list_acls())
        plan = plan_new_topics(self._found.acls, names, self._planned | existing)
        plan = closed_to_anonymous(plan, existing) if self._found.would_open else plan
        new = [acl for acl in plan.acls if acl not in existing]
        _check_capacity(existing, new)
        await _add(self._target, new)
        self._planned.update(new)
        for note in (*plan.notes, *(f"added the ACL that {acl_text(acl)}" for acl in new)) if new else ():
            self._tell(printable(note))


class DenialAdder:
    """What a mirror that copies no ACLs still does: a topic that gets another name keeps its denials.

    The operator's own ACLs for the topic have its name at the source, so they would not protect the copy.
    """

    def __init__(self, source: MirrorSource, target: Admin, tell: Callable[[str], None]) -> None:
        self._source = source
        self._target = target
        self._tell = tell

    async def prepare(self, plans: Sequence[TopicPlan]) -> dict[str, str]:
        """Add the denials of renamed topics that are new. Return why one must not be created yet, by its name here."""
        new = {one.source.name: one.name for one in plans if one.source and one.action is TopicAction.CREATE}
        renamed = {name: here for name, here in new.items() if name != here}
        try:
            if renamed and (await self._target.identity()).access_control:
                await self._cover(renamed)
        except (MirrorError, PenstockError) as error:
            return dict.fromkeys(renamed.values(), f"its denials must come first: {error}")
        return {}

    async def _cover(self, names: Mapping[str, str]) -> None:
        found, _ = await self._source.acls()
        denials = [one for acl in found if acl.denies and not _problem(acl) for one in _for_certificates(acl)]
        existing = await self._target.list_acls() if lacking_denials(denials, (), names.items()) else []
        lacking = lacking_denials(denials, existing, names.items())
        _check_capacity(existing, lacking)
        await _add(self._target, lacking)
        for acl in lacking:
            self._tell(printable(kept_note(acl)))


def held_back(error: Exception, found: Iterable[Acl], names: Mapping[str, str], known: Iterable[Acl]) -> dict[str, str]:
    """Return why new topics must wait after their ACLs could not be copied. Only those with denials have to."""
    waiting: Iterable[str] = names.values()
    if not isinstance(error, SourceUnavailableError):  # else the source may have new denials, and will tell soon
        waiting = (one.resource_name for one in plan_new_topics(found, names, known).acls if one.denies)
    return dict.fromkeys(waiting, f"its ACLs must come first: {error}")


async def _target_notes(target: Admin, acls: Sequence[Acl]) -> list[str]:
    notes = []
    users = await target.list_users()
    known = {ANYONE, ANONYMOUS, *(f"User:{user.name}" for user in users)}
    known |= {f"Role:{role}" for user in users for role in user.roles}
    unknown = {acl.principal for acl in acls} - known
    if missing := {name for name in unknown if name.startswith("User:")}:
        notes.append(
            f"users and passwords are not copied, and these do not exist here: {listed(missing)}. Create them, unless "
            "they have certificates or tokens of an identity provider"
        )
    if roles := unknown - missing:
        notes.append(
            f"no user here has these roles, so their ACLs neither allow nor deny anything yet: {listed(roles)}"
        )
    if not (await target.identity()).access_control:
        notes.append("this cluster has no access control, so ACLs have no effect yet")
    return notes


# ---- Which ACLs the target needs. Pure.


def plan_acls(
    found: Iterable[Acl],
    names: Mapping[str, str],
    present: Iterable[str] = (),
    here: Collection[Acl] = (),
    later: LaterTopics = NO_LATER_TOPICS,
) -> AclPlan:
    """Return the ACLs that give everybody the same rights to the mirrored topics under their names here.

    If the topics are renamed in other ways than by one prefix, a user may get fewer rights, but never more.

    `present` and `here` are the target's topics and ACLs. A *pattern* is a prefixed or `*` ACL. One that the
    target has already is not narrowed, so the denials that limit it are copied too.
    """
    unmirrored_topics = set(present) - set(names.values())
    later = replace(later, left_out={*later.left_out, *unmirrored_topics})
    source = sorted({_with_same_meaning(acl, here) for acl in with_inherited(found, names)}, key=astuple)
    renaming = TopicRenaming(names, later)
    withheld = {acl: why for acl in source if not acl.denies and (why := _why_not_allowed(acl))}
    # `allowing`, `denying` and `copied` map each ACL of the source to its translations.
    allowing = {acl: renaming.allowing(acl) for acl in source if not acl.denies and acl not in withheld}
    new_translations = {acl: [one for one in translated if one not in here] for acl, translated in allowing.items()}
    opening_unmirrored = {
        acl: opened_topics
        for acl, translated in new_translations.items()
        if (opened_topics := _topics_matched(translated, unmirrored_topics))
    }
    # A pattern that would also open unmirrored topics here is replaced by one ACL for each mirrored topic.
    allowing |= {acl: renaming.one_by_one(acl) for acl in opening_unmirrored}
    wide = {one for translated in allowing.values() for one in translated if renaming.goes_beyond(one)}
    denying = {acl: renaming.denying(acl, wide) for acl in source if acl.denies}
    for acl, translated in denying.items():  # if a denial cannot be copied, neither is what it restricts
        if problem := next(filter(None, map(_problem, translated)), None):
            withheld[acl] = problem
            restricted_allows = [
                allow_acl
                for allow_acl, allow_translations in allowing.items()
                if any(limits(a, b) for a in translated for b in allow_translations)
            ]
            withheld |= dict.fromkeys(restricted_allows, f"{_text(acl)} limits it, and cannot be copied")
    withheld |= {
        acl: problem for acl, translated in allowing.items() for problem in map(_problem, translated) if problem
    }
    copied = {acl: translated for acl, translated in (denying | allowing).items() if translated and acl not in withheld}
    acls = [one for translated in copied.values() for one in translated]
    acls = list(dict.fromkeys(one for acl in acls for one in _for_certificates(acl)))
    notes = [
        *_write_denial_notes(copied, names),
        *(f"{_text(acl)} is not copied: {why}" for acl, why in withheld.items() if acl not in here),
        *_pattern_notes(copied, opening_unmirrored),
        *_other_notes(
            copied.keys() - opening_unmirrored.keys(),
            [acl for acl in source if acl not in copied and acl not in withheld],
            renaming,
        ),
    ]
    return AclPlan(acls, len(source) - len(copied), notes)


def plan_new_topics(found: Iterable[Acl], names: Mapping[str, str], known: Iterable[Acl]) -> AclPlan:
    """Return ACLs that name these topics, and concern no other. What one of the `known` ACLs says is left out."""
    said = set(spelled_out(known, set(names.values())))
    plan = plan_acls(spelled_out(with_inherited(found, names), names), names)
    return plan._replace(acls=[acl for acl in plan.acls if acl not in said])


def spelled_out(acls: Iterable[Acl], topics: Collection[str]) -> Iterator[Acl]:
    """Yield what the ACLs say about these topics, without patterns."""
    for acl in (acl for acl in acls if acl.resource_type == "topic"):
        if _is_pattern(acl):
            yield from (replace(acl, resource_name=name, prefixed=False) for name in topics if concerns(acl, name))
        elif acl.resource_name in topics:
            yield acl


def closed_to_anonymous(plan: AclPlan, here: Collection[Acl]) -> AclPlan:
    """Return the plan without the ACLs that allow something to `ANONYMOUS`, unless the target has them `here`."""
    withheld = [acl for acl in plan.acls if acl not in here and not acl.denies and acl.principal == ANONYMOUS]
    notes = [
        f"{_text(acl)} is not copied: here it would admit callers without a login. Set security.require_login here, "
        "and copy the ACLs again"
        for acl in withheld
    ]
    acls = [acl for acl in plan.acls if acl not in withheld]
    return AclPlan(acls, plan.left_out + len(withheld), [*notes, *plan.notes])


class TopicRenaming:
    """Translates the source's ACLs to the names that the mirrored topics have in the target."""

    def __init__(self, names: Mapping[str, str], later: LaterTopics = NO_LATER_TOPICS) -> None:
        self.later = later
        self._names = names
        self._names_here = set(names.values())
        prefixes = {here.removesuffix(name) if here.endswith(name) else None for name, here in names.items()}
        self.prefix = prefixes.pop() if len(prefixes) == 1 else None
        """The prefix that all names get, which may be empty. None if the topics are renamed in other ways."""

    def allowing(self, acl: Acl) -> list[Acl]:
        """Translate an ACL that allows: return ACLs for the copies of the mirrored topics that it covers."""
        if acl.resource_type != "topic":
            return [acl]
        if not _is_pattern(acl):
            here = self._names.get(acl.resource_name)
            return self._for_later(acl) if here is None else [replace(acl, resource_name=here)]
        target_names = {here for name, here in self._names.items() if concerns(acl, name)}
        if not target_names:
            return self._for_later(acl)
        if self.prefix is not None:
            return [self._with_prefix(acl)]
        if target_names == {here for here in self._names_here if concerns(acl, here)}:
            return [acl]
        return self.one_by_one(acl)

    def _for_later(self, acl: Acl) -> list[Acl]:
        """Keep an ACL that concerns no mirrored topic yet, if it can concern only topics that will be mirrored."""
        if self.prefix or not self.later.include_all(acl):
            return []
        if _is_pattern(acl):
            return [] if any(concerns(acl, here) for here in self._names_here) else [acl]
        return [] if acl.resource_name in self._names_here else [acl]

    def goes_beyond(self, translated: Acl) -> bool:
        """Return whether an ACL of the target may concern topics that are not mirrored now."""
        is_for_later = translated.resource_type == "topic" and translated.resource_name not in self._names_here
        return is_for_later or _is_pattern(translated)

    def one_by_one(self, acl: Acl) -> list[Acl]:
        """Return an ACL for each mirrored topic that a pattern concerns at the source."""
        target_names = sorted(here for name, here in self._names.items() if concerns(acl, name))
        return [replace(acl, resource_name=here, prefixed=False) for here in target_names]

    def denying(self, acl: Acl, allowed: Collection[Acl]) -> list[Acl]:
        """Translate an ACL that denies. Also limit the `allowed` ACLs, which cover unmirrored topics too."""
        translated, prefixed_acl = self.allowing(acl), self._with_prefix(acl)
        is_replaced = not _is_pattern(acl) and (
            acl.resource_name in self._names or prefixed_acl.resource_name in self._names_here
        )
        if acl.resource_type != "topic" or prefixed_acl in translated or is_replaced:
            return translated
        return [*translated, prefixed_acl] if any(limits(prefixed_acl, other) for other in allowed) else translated

    def _with_prefix(self, acl: Acl) -> Acl:
        if not self.prefix:
            return acl
        if acl.resource_name == ANY and not acl.prefixed:
            return replace(acl, resource_name=self.prefix, prefixed=True)
        return replace(acl, resource_name=self.prefix + acl.resource_name)


def _is_pattern(acl: Acl) -> bool:
    return acl.prefixed or acl.resource_name == ANY


def _prefix_of(pattern: Acl) -> str:
    return pattern.resource_name if pattern.prefixed else ""


def _topics_matched(acls: Iterable[Acl], topics: Collection[str]) -> set[str]:
    patterns = [acl for acl in acls if acl.resource_type == "topic" and _is_pattern(acl)]
    return {name for acl in patterns for name in topics if concerns(acl, name)}


def limits(denying: Acl, allowing: Acl) -> bool:
    """Whether `denying` may deny somebody what `allowing` allows. Any user may be in a role or a group."""
    principals = {denying.principal, allowing.principal} - {ANYONE}
    are_different_users = len(principals) > 1 and all(one.startswith("User:") for one in principals)
    if denying.resource_type != allowing.resource_type or are_different_users:
        return False
    operations = {"all", denying.operation, *_IMPLIED_BY.get(denying.operation, ())}
    names_overlap = concerns(denying, allowing.resource_name) or concerns(allowing, denying.resource_name)
    return names_overlap and (denying.operation == "all" or allowing.operation in operations)


def _with_same_meaning(acl: Acl, here: Collection[Acl]) -> Acl:
    """Return an ACL of the cluster in a form that means at every version of Penstock what it means at Kafka.

    READ on the cluster only implies DESCRIBE there, but shows the hashes at nodes before 0.23.
    """
    if acl.resource_type != "cluster" or acl in here:
        return acl
    if acl.prefixed and CLUSTER_NAME.startswith(acl.resource_name):
        acl = replace(acl, resource_name=CLUSTER_NAME, prefixed=False)
    return replace(acl, operation="describe") if acl.operation == "read" and not acl.denies else acl


def _why_not_allowed(acl: Acl) -> str | None:
    if acl.resource_type == "cluster" and acl.operation in {"all", "alter"}:
        return (
            "here it lets a user change users and ACLs, which makes it an administrator. If that is meant, add it with "
            "`penstock acl add`"
        )
    if acl.resource_type == "cluster" and acl.operation == "cluster_action":
        return "it is for the source's brokers"
    if acl.operation == "read_users":
        return "it would show this cluster's password hashes. If that is meant, add it with `penstock acl add`"
    return None


def _problem(acl: Acl) -> str | None:
    """Return why a node would refuse the ACL."""
    if not acl.principal.startswith(("User:", "Role:")) or not len("User:") < len(acl.principal) <= MAX_USER_NAME:
        return f"principals here are User:NAME or Role:NAME, with at most {MAX_USER_NAME} characters"
    if acl.operation not in OPERATIONS or acl.resource_type not in RESOURCE_TYPES:
        return "its operation or its type of resource does not exist here"
    if not 0 < len(acl.resource_name) <= MAX_USER_NAME:
        return f"names of resources here have 1 to {MAX_USER_NAME} characters"
    if acl.resource_type == "cluster" and acl.resource_name != CLUSTER_NAME:
        return f"the only name of the cluster here is {CLUSTER_NAME!r}"
    try:
        if acl.host != ANY:
            ipaddress.ip_address(acl.host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return "a host here is one IP address"
    return None


def _for_certificates(acl: Acl) -> Iterator[Acl]:
    """Yield the ACL, and for Kafka's certificate principal `CN=alice` one for `alice`, its default name here."""
    yield acl
    if (match := _COMMON_NAME.fullmatch(acl.principal)) and match[1] != "ANONYMOUS":
        yield replace(acl, principal=f"User:{match[1]}")


def unread_notes(acls: Iterable[Acl], topics: Iterable[str]) -> list[str]:
    """Name the topics that no ACL lets anybody read. Kafka may have opened them to all for that very reason."""
    reading = [acl for acl in acls if acl.resource_type == "topic" and acl.operation in {"read", "all"}]
    by_topic: dict[str, list[Acl]] = {name: [] for name in topics}
    for acl in spelled_out(reading, by_topic):
        by_topic[acl.resource_name].append(acl)
    unread = [name for name, its_acls in by_topic.items() if not _admits_somebody(its_acls)]
    text = (
        f"only administrators may read these topics here, since no ACL allows it: {listed(unread)}. If the source "
        "has allow.everyone.if.no.acl.found, add ACLs for their programs, and for their groups, before they move"
    )
    return [text] if unread else []


def _admits_somebody(acls: Collection[Acl]) -> bool:
    """Return whether one of the ACLs for a resource allows something that the others do not deny altogether."""
    denied = {(acl.principal, acl.host) for acl in acls if acl.denies}
    return any(denied.isdisjoint(product((acl.principal, ANYONE), (acl.host, ANY))) for acl in acls if not acl.denies)


def _write_denial_notes(copied: Mapping[Acl, Sequence[Acl]], names: Mapping[str, str]) -> Iterator[str]:
    """Warn of copied denials of WRITE: they may be meant only to stop the source's producers before a promotion."""
    for acl, translated in copied.items():
        if denies_writing(acl, names):
            command = _removal(acl, translated)
            too = ", and the mirror's user unless it is an administrator" if acl.principal == ANYONE else ""
            more = f", and the same for {len(translated) - NAMED} more topics" if len(translated) > NAMED else ""
            yield (
                f"{_text(acl)} is copied, so it stops these producers here too{too}. If it was meant to stop them "
                f"only at the source, run `{command}` here{more}"
            )


def denies_writing(acl: Acl, topics: Collection[str]) -> bool:
    """Return whether an ACL stops producers of one of these topics."""
    is_denial = acl.denies and acl.resource_type == "topic" and acl.operation in {"write", "all"}
    return is_denial and any(concerns(acl, name) for name in topics)


def promotion_notes(here: Iterable[Acl], promoted: Collection[str]) -> list[str]:
    """Name the target's ACLs that stop producers of promoted topics, each with the command that removes it."""
    denials = sorted((acl for acl in here if denies_writing(acl, promoted)), key=astuple)
    notes = [
        f"{_text(acl)} stops these producers here. If it was only meant for a switch, run `{_removal(acl, [acl])}` here"
        for acl in denials[:NAMED]
    ]
    more = len(denials) - NAMED
    return notes + [f"{more} more ACLs deny writing to these topics: see `penstock acl list`"] * (more > 0)


def _removal(denial: Acl, translated: Sequence[Acl]) -> str:
    """Return the command that removes the first NAMED translations of a denial."""
    resources = sorted(f"topic:{one.resource_name}{ANY * one.prefixed}" for one in translated)
    options = "--deny" + "".join(f" --{denial.operation} {shell_word(one)}" for one in resources[:NAMED])
    options += "" if denial.host == ANY else f" --host {shell_word(denial.host)}"
    return command_line("penstock acl remove", denial.principal, options=options)


def _pattern_notes(copied: Mapping[Acl, Sequence[Acl]], too_wide: Mapping[Acl, Collection[str]]) -> Iterator[str]:
    if narrowed := too_wide.keys() & copied.keys():
        patterns = listed(acl.resource_name + ANY * acl.prefixed for acl in narrowed)
        yield (
            f"ACLs that allow {patterns} are copied for each mirrored topic when it arrives. As patterns they "
            f"would open other topics of this cluster: {listed(name for acl in narrowed for name in too_wide[acl])}"
        )
    allowing = [
        one for translated in copied.values() for one in translated if one.resource_type == "topic" and not one.denies
    ]
    if prefixes := [one.resource_name + ANY for one in allowing if one.prefixed]:
        yield f"ACLs for these patterns also open topics that are created here later: {listed(prefixes)}"


def _other_notes(copied: Collection[Acl], unrelated: Sequence[Acl], renaming: TopicRenaming) -> Iterator[str]:
    wildcard_acls = [
        acl for acl in copied if acl.resource_name == ANY and not (acl.resource_type == "topic" and renaming.prefix)
    ]
    if wildcard_acls:
        principals = listed(acl.principal for acl in wildcard_acls)
        yield f"ACLs for `*` also concern what this cluster has of its own; these have some: {principals}"
    if strong := [
        acl for acl in copied if acl.resource_type == "cluster" and acl.operation == "alter_configs" and not acl.denies
    ]:
        yield f"these may change quotas and the schema registry's rules here: {listed(acl.principal for acl in strong)}"
    if subjects := [acl.principal for acl in copied if acl.principal.startswith("User:") and "=" in acl.principal]:
        yield (
            f"these are subjects of certificates: {listed(subjects)}. Here `CN=alice` is the user `alice`, who gets "
            "its ACLs too; other subjects are used whole, unless `certificate_names` has rules for them"
        )
    waiting = {acl for acl in unrelated if renaming.later.include_some(acl)}
    if waiting:
        resources = listed(acl.resource_name + ANY * acl.prefixed for acl in waiting)
        yield f"these ACLs concern no topic yet, and are copied for each mirrored topic when it arrives: {resources}"
    if unrelated := [acl for acl in unrelated if acl not in waiting]:
        resources = listed(acl.resource_name + ANY * acl.prefixed for acl in unrelated)
        yield f"ACLs of topics that are not mirrored are left out: {resources}"


def _text(acl: Acl) -> str:
    return f"the ACL that {acl_text(acl)}"


def listed(names: Iterable[str]) -> str:
    """List the first NAMED names for a note, and count the rest."""
    return some([*map(repr, sorted(set(names)))], NAMED)
