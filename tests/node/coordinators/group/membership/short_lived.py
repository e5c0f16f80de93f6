"""Worlds of a group that is often empty, and then deleted. Members also leave before they are in, or without a stream.

Programs without a member commit meanwhile. Some changes are refused before they reach the controller. Invariants,
besides those of `world`:

    I8  a group is not deleted while a commit is in flight, nor after its deletion was called off
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition
from tests.node.coordinators.group.membership.client import Client
from tests.node.coordinators.group.membership.schedule import Schedule
from tests.node.coordinators.group.membership.world import Command, Commit, CoordinatorTerm, GroupWorld, Message
from tests.violation import Violation

NOT_SENT = PenstockError(Reason.UNSUPPORTED, "the controller cannot do that")


class ShortLivedWorld(GroupWorld):
    """See the module."""

    def __init__(self) -> None:
        super().__init__()
        self.facts: Counter[str] = Counter()

    def delete(self, term: CoordinatorTerm) -> None:
        """An operator deletes the group, or it expires."""
        if term.paused_ms is None:
            with suppress(PenstockError):
                term.core.delete(validate_only=False)
                self.note("delete", term.place)

    def apply(self, command: Command) -> None:
        """See GroupWorld."""
        existed = self.group.group_epoch
        super().apply(command)
        if existed and not self.group.group_epoch:
            self.facts["deletions"] += 1
            self.grants.clear()  # the next group of this name counts its generations anew
            if any(commit.in_flight and commit.term is command.term for commit in self.commits):
                raise Violation("I8 the group is deleted while a commit is in flight")
            if not command.term.core.is_deleting:
                raise Violation("I8 the group is deleted although that was called off")

    def refuse(self, command: Command) -> None:
        """The change is not sent, and the coordinator is told so."""
        if command.result is None and not command.answered and not command.term.over:
            self.facts["refusals"] += 1
            self.commands.remove(command)
            self.answer(command, lost=True)
            self.perform(command.term, command.term.core.on_refused(NOT_SENT))

    def carry_commit(self, commit: Commit) -> None:
        """A commit without a member first creates the group."""
        if commit.member_id or commit.in_flight:
            super().carry_commit(commit)
        elif commit.term.core.exists:
            super().carry_commit(commit)
            is_read = any(commit.partition in client.believes(self.now_ms) for client in self.clients)
            if commit.in_flight and commit.term is self.present and is_read:
                raise Violation(f"I6 {commit.partition} is read, and nobody commits for it")
        elif commit.term.paused_ms is None:
            commit.term.core.ensure_exists()

    def _committed(self, commit: Commit) -> None:
        """A commit without a member is judged when it is accepted.

        By now the metadata may show an owner that has given up its join. If that comes back, it waits for the commit.
        """
        if commit.member_id:
            super()._committed(commit)

    def give_up_joining(self, client: Client) -> None:
        """The process leaves before its join is answered."""
        stream = self.streams.get(client.stream or 0)
        if stream is not None and not stream.is_broken and not client.is_joined and not client.left:
            self.facts["early leaves"] += 1
            client.lose_all()
            client.left = True
            stream.up.append(Message("leave", content=False))

    def leave_apart(self, client: Client, term: CoordinatorTerm) -> None:
        """The process leaves by a call of its own, as Kafka's clients do, and ends."""
        self.crash(client)
        if term.paused_ms is None:
            self.perform(term, term.core.on_leave(client.member_id, "", self.now_ms, returning=False))


class ShortLivedSchedule(Schedule):
    """Few processes, which do not stay for long."""

    world: ShortLivedWorld

    def _acts(self) -> list[tuple[Callable[[], object], float]]:
        added = [(self._delete, 3.0), (self._bare_commit, 1.0), (self._refuse, 0.5), (self._end, 2.0)]
        return [*super()._acts(), *added]

    def _add(self) -> None:
        if len(self.world.clients) < 2:
            super()._add()

    def _delete(self) -> None:
        if self.world.terms:
            self.world.delete(self.rng.choice(self.world.terms))

    def _bare_commit(self) -> None:
        if len(self.world.commits) < 2:
            self.world.send_bare_commit(GroupPartition(self.world.metadata.topic("t").topic_id, 0))

    def _refuse(self) -> None:
        if self.world.commands:
            self.world.refuse(self.rng.choice(self.world.commands))

    def _end(self) -> None:
        world, client = self.world, self.rng.choice(self.world.clients)
        if not client.alive or world.now_ms < client.paused_until_ms:
            return
        if self.rng.random() < 0.5:
            world.give_up_joining(client)
        elif world.terms:
            world.leave_apart(client, self.rng.choice(world.terms))


def run(seed: int) -> ShortLivedWorld:
    """Run the world of a seed. Raises Violation, with the seed."""
    world = ShortLivedWorld()
    try:
        ShortLivedSchedule(world, seed).run()
    except Violation as violation:
        violation.add_note(f"seed {seed}")
        raise
    return world
