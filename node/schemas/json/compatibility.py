"""Compares two JSON Schemas, and explains which of the writer's values the reader rejects. Pure.

It tries to prove the goal "every value of the writer fits the reader". `rules.needs` splits a goal into obligations
("needs"). An obligation is met by any one of its ways, and a way is a list of subgoals that must all hold.
"""

from collections import deque
from collections.abc import Generator, Sequence
from dataclasses import dataclass

from penstock.node.schemas.format import CompatibilityProblem
from penstock.node.schemas.json.facts import JsonConstraintCache
from penstock.node.schemas.json.nodes import JsonSchemaNode
from penstock.node.schemas.json.rules import FitsSchemaGoal, Goal, NoSuchValueGoal, ProofObligation, needs

# ---- the prover
#
# Looks for a proof of a goal.
#
# Recursive schemas lead back to goals that are being proven. Such a goal is assumed to hold if it concerns a more
# deeply nested part of the value: values are finite, so this is induction. If it fails, what was proven with its help
# is forgotten. The search keeps its own stack, because the chain of goals may be longer than Python's recursion allows.

MAX_STEPS = 100_000
"""The most goals that a comparison visits. Schemas with hundreds of types need some thousands."""

type _Key = tuple[object, ...]
_NEVER = -1


class SchemaTooComplexError(Exception):
    """The comparison would take too long."""


@dataclass(slots=True)
class _ProofStackFrame:
    """A goal whose proof is under way."""

    goal: Goal
    level: int
    """How many levels of nesting the goal's value lies below that of the first goal."""
    proven_before: int
    steps: Generator[Goal, bool, bool]
    rests_on: int = _NEVER
    """The highest level of an unfinished goal that this proof assumes. The proof is valid only at deeper levels."""


class SchemaCompatibilityProver:
    """A search for proofs of goals, which remembers what it has proven."""

    def __init__(self, table: JsonConstraintCache) -> None:
        self._table = table
        self._refuted: set[_Key] = set()
        self._proven: dict[_Key, int] = {}  # each proven goal, with its `rests_on`
        self._log: list[_Key] = []  # the proven goals in order
        self._open: dict[_Key, int] = {}  # the goals being proven, with their levels
        self._steps = 0

    def count(self) -> None:
        """Count a step. Raises SchemaTooComplexError."""
        self._steps += 1
        if self._steps > MAX_STEPS:
            raise SchemaTooComplexError

    def can(self, need: ProofObligation) -> bool:
        """Return whether one of a need's ways is proven."""
        return any(all(self.holds(goal) for goal in way) for way in need.ways)

    def holds(self, goal: Goal) -> bool:
        """Return whether a goal is proven. Raises SchemaTooComplexError."""
        stack: list[_ProofStackFrame] = []
        answer = self._answer(goal, 0)
        if answer is None:
            stack.append(self._begin(goal, 0))
        while stack:
            frame = stack[-1]
            try:
                subgoal = next(frame.steps) if answer is None else frame.steps.send(answer)
            except StopIteration as end:
                answer = end.value
                stack.pop()
                self._finish(frame, end.value, stack[-1] if stack else None)
                continue
            level = frame.level + subgoal.deeper
            answer = self._answer(subgoal, level, None if subgoal.deeper else frame)
            if answer is None:
                stack.append(self._begin(subgoal, level))
        return bool(answer)

    def _answer(self, goal: Goal, level: int, parent: _ProofStackFrame | None = None) -> bool | None:
        """Return True if a goal is proven or may be assumed, False if it fails, and None if it must be tried."""
        key = goal.key
        if key in self._refuted:
            return False
        rests_on = self._open.get(key, self._proven.get(key))
        if rests_on is None:
            return None
        if level <= rests_on:
            return False if key in self._open else None
        if parent is not None:
            parent.rests_on = max(parent.rests_on, rests_on)
        return True

    def _begin(self, goal: Goal, level: int) -> _ProofStackFrame:
        self.count()
        self._open[goal.key] = level
        return _ProofStackFrame(goal, level, len(self._log), self._try(goal))

    def _finish(self, frame: _ProofStackFrame, proven: bool, parent: _ProofStackFrame | None) -> None:
        key = frame.goal.key
        del self._open[key]
        if not proven:
            while len(self._log) > frame.proven_before:
                self._proven.pop(self._log.pop(), None)
            self._refuted.add(key)
            return
        self._log.append(key)
        self._proven[key] = frame.rests_on
        if parent is not None and parent.level == frame.level:
            parent.rests_on = max(parent.rests_on, frame.rests_on)

    def _try(self, goal: Goal) -> Generator[Goal, bool, bool]:
        for need in needs(goal, self._table):
            for way in need.ways:
                for subgoal in way:
                    if not (yield subgoal):
                        break
                else:
                    break
            else:
                return False
        return True


# ---- the comparison

MAX_PROBLEMS = 100
"""How many problems are reported. The first ones are enough to see what is wrong."""


def compare(reader: JsonSchemaNode, writer: JsonSchemaNode) -> Sequence[CompatibilityProblem]:
    """Return why a value that fits the writer's schema may not fit the reader's."""
    return _JsonCompatibilityCheck().run(reader, writer)


class _JsonCompatibilityCheck:
    """One comparison. Follows every obligation that has a single way, and asks the prover about the others.

    Each goal that is visited is assumed to hold until a subgoal fails. If none fails, these goals prove each other.
    """

    def __init__(self) -> None:
        self._table = JsonConstraintCache()
        self._prover = SchemaCompatibilityProver(self._table)
        self._queue: deque[tuple[str, Goal]] = deque()
        self._seen: set[tuple[object, ...]] = set()
        self._problems: dict[CompatibilityProblem, None] = {}

    def run(self, reader: JsonSchemaNode, writer: JsonSchemaNode) -> Sequence[CompatibilityProblem]:
        try:
            self._later("", FitsSchemaGoal(reader, self._table.of([writer])))
            while self._queue and len(self._problems) < MAX_PROBLEMS:
                self._prover.count()
                path, goal = self._queue.popleft()
                for need in needs(goal, self._table):
                    self._explain(path, need)
        except SchemaTooComplexError:
            self._add("", "too_complex", "The schemas are too complex to be compared")
        return list(self._problems)[:MAX_PROBLEMS]

    def _later(self, path: str, goal: Goal) -> None:
        if goal.key not in self._seen:
            self._seen.add(goal.key)
            self._queue.append((path, goal))

    def _add(self, path: str, rule: str, message: str) -> None:
        self._problems[CompatibilityProblem(path.removeprefix("."), rule, message)] = None

    def _explain(self, path: str, need: ProofObligation) -> None:
        path += need.path
        if len(need.ways) == 1 and need.ways[0] and list(need.because) == list(need.ways[0]):
            for goal in need.because:
                self._later(path, goal)
        elif not self._prover.can(need):
            causes = [goal for goal in need.because or self._meant(need.meant) if not self._prover.holds(goal)]
            for goal in causes:
                self._later(path, goal)
            if not causes:
                self._add(path, need.rule, need.message)

    def _meant(self, alternatives: Sequence[FitsSchemaGoal]) -> Sequence[Goal]:
        """Return the only alternative that the values can fit, if there is one, as when a property names the type."""
        if len(alternatives) > MAX_PROBLEMS:
            return ()
        possible = []
        for goal in alternatives:
            combined_facts = self._table.extend(
                goal.facts, [goal.target] if isinstance(goal.target, JsonSchemaNode) else ()
            )
            if len(alternatives) == 1 or not self._prover.holds(NoSuchValueGoal(combined_facts)):
                possible.append(goal)
        return possible if len(possible) == 1 else ()
