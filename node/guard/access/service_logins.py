"""The login with which each mirror and backup service last reported, and why it would be refused now (ADR 102). Pure.

A service that is refused cannot report that. So the nodes remember its login, and compare it with the users and ACLs.
Only a report that was accepted is noted, so nobody without the service's rights can cause or word a finding. Times are
wall-clock ms. Merging what another node knows may be repeated, in any order.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from penstock.internal.v1 import conditions_pb2 as pb
from penstock.node.guard.access.authorizer import Authorizer
from penstock.node.guard.access.call_rules import CLUSTER_NAME
from penstock.node.guard.access.identity import CallerIdentity
from penstock.protocol.printable import command_line
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.mirrors import is_mirrored
from penstock.v1 import access_service_pb2 as v1
from penstock.v1.backup_service_pb2 import BackupReport
from penstock.v1.mirror_service_pb2 import MIRROR_STATUS_NOT_RUNNING, MirroredTopic

SKEW_MS = 30_000
"""A login that is this much older than a service's last report is not that report's: another node has taken it."""
REFUSES_MIRROR = "this cluster refuses the mirror"
MAY_REFUSE_MIRROR = "the mirror may be refused"
_GIVE = "into its token file (a token in a variable needs a restart)"


class _Login(NamedTuple):
    """Who has made a report, and when."""

    seen_ms: int
    identity: CallerIdentity


class ServiceLoginTable:
    """The logins of services that this node has seen, or has heard of. Loop thread only.

    A backup service is known by its location, and a mirror by the id of each topic that it copies.
    """

    def __init__(self, authorizer: Authorizer, wall_ms: Callable[[], int]) -> None:
        self._authorizer = authorizer
        self._wall_ms = wall_ms
        self._logins: dict[str | bytes, _Login] = {}
        self.changes = 0
        """How often a service has appeared, or has changed its login."""

    def note(self, services: Iterable[str | bytes], caller: CallerIdentity) -> None:
        """Record that this caller's report for these services was accepted."""
        if self._authorizer.enforces:
            identity = CallerIdentity(caller.user, caller.host, caller.method, caller.token_id, caller.expires_ms)
            login = _Login(self._wall_ms(), identity)
            for service in services:
                self._put(service, login)

    def merge(self, records: Iterable[pb.ServiceLogin]) -> None:
        """Add what another node, or an earlier run of this one, has recorded."""
        for one in records:
            service = one.location or one.topic_id
            if service not in self._logins or self._logins[service].seen_ms < one.seen_ms:
                identity = CallerIdentity(one.user, one.host, one.method, one.token_id, one.expires_ms)
                self._put(service, _Login(one.seen_ms, identity))

    def records(self) -> list[pb.ServiceLogin]:
        """Return all logins, for `merge`."""
        return [_record(service, login) for service, login in self._logins.items()]

    def prune(self, image: MetadataImage) -> None:
        """Forget the services that are unregistered, and the topics that are not mirrored. `image` must be current."""
        self._logins = {
            service: login for service, login in self._logins.items() if is_registered(_record(service, login), image)
        }

    def refusal_of_backups(self, report: BackupReport) -> str:
        """Say why the last login of a location's service cannot make backups now, and what to do; or return ""."""
        if (identity := self._of_backups(report)) is None:
            return ""
        user, ended = identity.user, self._ended(identity)
        if self._authorizer.is_administrator(user):
            return ended and f"{ended}. {_renewal(user)}"
        verb = "alter" if user in self._authorizer.table.users else "create"
        grant = f"Run `{command_line(f'penstock user {verb}', user, options='--administrator')}`"
        return f"{ended}. {grant}. {_renewal(user)}" if ended else f"its user {user!r} is no administrator. {grant}"

    def doubt_of_backups(self, report: BackupReport) -> str:
        """Say what else may keep a silent service from logging in, or return ""."""
        identity = self._of_backups(report)
        return "" if identity is None else self._doubt(identity)

    def explained(self, topic: MirroredTopic) -> MirroredTopic:
        """Return a mirrored topic. If no mirror reports on it, its problem is set to what is wrong with the login."""
        login = self._logins.get(topic.topic_id)
        if topic.status == MIRROR_STATUS_NOT_RUNNING and login is not None and self._counts(login):
            if refusal := self._refusal_of_mirror(login.identity, topic.name):
                topic.problem = f"{REFUSES_MIRROR}: {refusal}"
            elif doubt := self._doubt(login.identity):
                topic.problem = f"{MAY_REFUSE_MIRROR}: {doubt}"
        return topic

    def _put(self, service: str | bytes, login: _Login) -> None:
        former = self._logins.get(service)
        self.changes += former is None or former.identity != login.identity
        self._logins[service] = login

    def _counts(self, login: _Login) -> bool:
        return self._authorizer.enforces and login.identity.is_known

    def _of_backups(self, report: BackupReport) -> CallerIdentity | None:
        login = self._logins.get(report.location)
        if login is None or not self._counts(login) or login.seen_ms + SKEW_MS < report.service.reported_ms:
            return None
        return login.identity

    def _refusal_of_mirror(self, identity: CallerIdentity, topic: str) -> str:
        user, allows = CallerIdentity(identity.user, identity.host), self._authorizer.allows
        granted = {
            "--alter cluster": allows(user, v1.OPERATION_ALTER, v1.RESOURCE_TYPE_CLUSTER, CLUSTER_NAME),
            f"--all topic:{topic}": allows(user, v1.OPERATION_WRITE, v1.RESOURCE_TYPE_TOPIC, topic),
        }
        steps = [ended, _renewal(user.user)] if (ended := self._ended(identity)) else []
        if lacking := " ".join(option for option, is_granted in granted.items() if not is_granted):
            grant = command_line("penstock acl add", user.user, options=lacking)
            steps.append(
                f"{'Its' if ended else 'its'} user {user.user!r} lacks a right, or is denied it. Run `{grant}`"
            )
        return ". ".join(steps)

    def _ended(self, identity: CallerIdentity) -> str:
        """Say why one of the cluster's own tokens is no longer valid, or return ""."""
        if not identity.token_id:
            return ""
        user = self._authorizer.table.users.get(identity.user)
        if user is None:
            return f"its user {identity.user!r} was deleted"
        token = f"the token of user {identity.user!r} with which it last reported"
        if identity.token_id not in user.tokens:
            return f"{token} was revoked"
        return f"{token} has expired" if 0 < identity.expires_ms <= self._wall_ms() else ""

    def _doubt(self, identity: CallerIdentity) -> str:
        """Name the credentials that are renewed elsewhere, so that the cluster cannot tell whether they are valid."""
        if identity.method == "certificate":
            return (
                f"it logs in with a certificate of user {identity.user!r}. If that has expired, or a CA has changed, "
                "its log names the file to replace"
            )
        if identity.method == "jwt" and 0 < identity.expires_ms <= self._wall_ms():
            return f"its last JSON Web Token, of user {identity.user!r}, has expired. Put a new one {_GIVE}"
        return ""


def is_registered(login: pb.ServiceLogin, image: MetadataImage) -> bool:
    """Return whether the cluster still expects reports from this login's service."""
    return login.location in image.backup_reports if login.location else is_mirrored(image, login.topic_id)


def _renewal(user: str) -> str:
    return f"Put the output of `{command_line('penstock user token create', user)}` {_GIVE}"


def _record(service: str | bytes, login: _Login) -> pb.ServiceLogin:
    one = login.identity
    return pb.ServiceLogin(
        location=service if isinstance(service, str) else "",
        topic_id=service if isinstance(service, bytes) else b"",
        seen_ms=login.seen_ms,
        user=one.user,
        host=one.host,
        method=one.method,
        token_id=one.token_id,
        expires_ms=one.expires_ms,
    )
