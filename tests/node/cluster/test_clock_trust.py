"""When a node's wall clock may be trusted to drop records by time (rule 30)."""

import pytest

from penstock.node.cluster.clock_trust import DOUBT_MS, SETTLE_MS, TOLERANCE_MS, ClockSkewDetector
from penstock.node.cluster.vitals.conditions import of_clock

DAY_MS = 86_400_000
WALL = 1_700_000_000_000
STEP_MS = 200


class Clocks:
    """A node's two clocks and what the controller says of the others', in virtual time."""

    def __init__(self, *, told: bool = True) -> None:
        self.asleep_ms = 0
        self.trust = ClockSkewDetector(asleep_ms=lambda: self.asleep_ms)
        self.now_ms = 5_000
        self.ahead_ms = 0
        """Of this node's wall clock."""
        self.cluster_ahead_ms = 0
        self.told = told
        self.changes: list[bool] = []
        self.run(STEP_MS)

    def run(self, duration_ms: int, step_ms: int = STEP_MS) -> None:
        for _ in range(duration_ms // step_ms):
            self.now_ms += step_ms
            if self.told:
                self.trust.on_cluster_time(WALL + self.now_ms + self.cluster_ahead_ms, self.now_ms)
            if self.trust.observe(WALL + self.now_ms + self.ahead_ms, self.now_ms):
                self.changes.append(self.trust.trusted)

    def used(self) -> tuple[int, int]:
        """Return how far the times for tokens and for timestamps are ahead."""
        start_ms, both = WALL + self.now_ms, (WALL + self.now_ms + self.ahead_ms, self.now_ms)
        return self.trust.agreed(*both) - start_ms, self.trust.corrected(*both) - start_ms


def test_rule_30_clocks_that_agree_are_trusted_once_the_others_were_heard() -> None:
    assert not ClockSkewDetector().trusted
    clocks = Clocks()
    assert clocks.trust.trusted
    clocks.run(10 * SETTLE_MS, 1_000)
    assert clocks.changes == [True]


@pytest.mark.parametrize("jump_ms", [TOLERANCE_MS + 1, -TOLERANCE_MS - 1, 365 * 86_400_000])
def test_rule_30_a_jump_is_noticed_at_once_and_its_end_too(jump_ms: int) -> None:
    clocks = Clocks()
    clocks.ahead_ms = jump_ms
    clocks.run(STEP_MS)
    assert not clocks.trust.trusted
    clocks.run(2 * SETTLE_MS, 1_000)
    assert not clocks.trust.trusted
    clocks.ahead_ms = 0
    clocks.run(STEP_MS)
    assert clocks.changes == [True, False, True]


def test_rule_30_small_corrections_are_no_disagreement() -> None:
    clocks = Clocks()
    for ahead_ms in (500, -20_000, TOLERANCE_MS, 0):
        clocks.ahead_ms = ahead_ms
        clocks.run(60_000, 1_000)
    assert clocks.changes == [True]


def test_rule_30_a_clock_that_was_wrong_from_the_start_is_told_by_the_others() -> None:
    clocks = Clocks()
    clocks.cluster_ahead_ms = 2 * TOLERANCE_MS
    clocks.run(SETTLE_MS * 3, 1_000)
    assert not clocks.trust.trusted


def test_rule_30_a_clock_that_was_set_right_is_trusted_after_it_went_well_for_a_while() -> None:
    clocks = Clocks()
    clocks.cluster_ahead_ms = 3_600_000
    clocks.run(10_000)
    clocks.ahead_ms = 3_600_000
    clocks.run(SETTLE_MS - 1_000, 1_000)
    assert not clocks.trust.trusted
    clocks.run(5_000, 1_000)
    assert clocks.changes == [True, False, True]


def test_rule_30_while_it_is_set_again_and_again_it_is_not_trusted() -> None:
    clocks = Clocks()
    clocks.ahead_ms = 3_600_000
    for _ in range(8):
        clocks.ahead_ms += TOLERANCE_MS + 1
        clocks.cluster_ahead_ms = clocks.ahead_ms
        clocks.run(SETTLE_MS // 2, 1_000)
        assert not clocks.trust.trusted


def test_rule_30_a_machine_that_slept_waits_for_the_others_word() -> None:
    """Monotonic time stood still: what was heard before says nothing of the present wall time."""
    clocks = Clocks()
    clocks.told = False
    clocks.ahead_ms = 3_600_000
    clocks.run(2 * SETTLE_MS, 1_000)
    assert clocks.changes == [True, False]
    clocks.told, clocks.cluster_ahead_ms = True, 3_600_000
    clocks.run(SETTLE_MS + 2_000, 1_000)
    assert clocks.changes == [True, False, True]


def test_rule_30_a_clock_that_nobody_confirms_is_never_trusted() -> None:
    clocks = Clocks(told=False)
    clocks.trust.on_cluster_time(0, clocks.now_ms)
    clocks.run(3 * SETTLE_MS, 1_000)
    assert clocks.changes == []
    clocks.told = True
    clocks.run(STEP_MS)
    assert clocks.changes == [True]


@pytest.mark.parametrize(
    ("was_agreed", "ahead_ms", "named_ms"),
    [(False, 0, 0), (False, 7_200_000, 0), (True, 0, 0), (True, 7_200_000, 7_200_000)],
)
def test_of_two_clocks_that_differ_none_is_trusted_and_only_one_that_is_known_to_be_off_is_named(
    was_agreed: bool, ahead_ms: int, named_ms: int
) -> None:
    trust = ClockSkewDetector()
    if was_agreed:
        trust.on_cluster_time(WALL, 0)
    trust.on_cluster_time(WALL + 3_600_000, 0, is_disputed=True)
    for now_ms in (0, 2 * TOLERANCE_MS):
        trust.observe(WALL + ahead_ms + now_ms, now_ms)
        assert (trust.trusted, trust.ahead_ms) == (False, named_ms)


@pytest.mark.parametrize(
    ("ahead_ms", "stamped_ms"),
    [(-TOLERANCE_MS - 1, 0), (-TOLERANCE_MS, -TOLERANCE_MS), (0, 0), (TOLERANCE_MS + 1, 0)],
)
def test_a_clock_that_is_off_the_last_agreed_time_is_corrected(ahead_ms, stamped_ms):
    trust = ClockSkewDetector()
    assert trust.corrected(WALL + ahead_ms, 0) == WALL + ahead_ms
    trust.on_cluster_time(WALL, 0)
    trust.on_cluster_time(WALL - 3_600_000, 1_000, is_disputed=True)
    assert trust.corrected(WALL + 5_000 + ahead_ms, 5_000) == WALL + 5_000 + stamped_ms


def test_a_corrected_clock_is_not_trusted_although_it_is_in_the_middle_of_clocks_that_differ():
    trust = ClockSkewDetector()
    trust.on_cluster_time(WALL, 0)
    trust.on_cluster_time(WALL - 3_600_000, 0, is_disputed=True)
    trust.observe(WALL - 3_600_000, 0)
    assert (trust.trusted, trust.ahead_ms) == (False, -3_600_000)


@pytest.mark.parametrize("ahead_ms", [-3_600_000, 0])
def test_rule_30_a_time_that_is_disputed_is_stamped_with_but_deletes_nothing(ahead_ms):
    trust = ClockSkewDetector()
    trust.on_cluster_time(WALL, 0, is_disputed=True)
    trust.observe(WALL + ahead_ms, 0)
    assert (trust.corrected(WALL + ahead_ms, 0), trust.trusted) == (WALL, False)


def test_a_clock_that_nobody_confirms_is_named_after_a_while():
    clocks = Clocks(told=False)
    clocks.run(SETTLE_MS, 1_000)
    assert not list(of_clock(1, clocks.trust))
    clocks.run(1_000)
    assert "is confirmed by no majority" in str(list(of_clock(1, clocks.trust)))
    clocks.told = True
    clocks.run(STEP_MS)
    assert not list(of_clock(1, clocks.trust))


def test_rule_30_a_clock_that_was_alone_is_corrected_by_a_second_one():
    trust = ClockSkewDetector()
    trust.on_cluster_time(WALL - 3_600_000, 0, is_alone=True)
    trust.observe(WALL - 3_600_000, 0)
    assert trust.trusted
    trust.on_cluster_time(WALL, 0, is_disputed=True)
    assert trust.corrected(WALL - 3_600_000, 0) == WALL


@pytest.mark.parametrize("ahead_ms", [-120_000, 86_400_000])
def test_rule_52_a_node_with_a_wrong_clock_knows_the_time_of_the_others(ahead_ms):
    clocks = Clocks()
    for clocks.ahead_ms in (ahead_ms, 2 * ahead_ms):
        clocks.run(1_000)
        assert (clocks.trust.trusted, clocks.trust.majority_ms(clocks.now_ms)) == (False, WALL + clocks.now_ms)


def test_rule_52_no_time_is_known_without_a_majority_or_after_all_clocks_have_jumped_ahead():
    assert Clocks(told=False).trust.majority_ms(5_000) is None
    clocks = Clocks()
    clocks.ahead_ms = clocks.cluster_ahead_ms = 86_400_000
    clocks.run(SETTLE_MS - 1_000, 1_000)
    assert clocks.trust.majority_ms(clocks.now_ms) is None
    clocks.run(3_000)
    assert clocks.trust.majority_ms(clocks.now_ms) == WALL + clocks.now_ms + 86_400_000


@pytest.mark.parametrize("ahead_ms", [DAY_MS, -DAY_MS])
def test_rule_30_a_wrong_clock_is_not_used_from_its_jump_on_also_when_the_others_fall_silent(ahead_ms):
    clocks = Clocks()
    clocks.ahead_ms = ahead_ms
    assert clocks.used() == (0, 0)
    clocks.run(1_000)
    clocks.told = False
    clocks.run(SETTLE_MS, 1_000)
    assert (clocks.used(), clocks.trust.is_far_off) == ((0, 0), True)
    clocks.ahead_ms = 0
    clocks.run(DOUBT_MS)
    assert (clocks.used(), clocks.trust.is_far_off) == ((0, 0), False)


def test_rule_30_a_machine_that_slept_keeps_its_time_although_the_controller_tells_the_old_one():
    clocks = Clocks()
    clocks.ahead_ms = clocks.asleep_ms = DAY_MS
    for clocks.cluster_ahead_ms in (0, DAY_MS):
        for _ in range(DOUBT_MS // STEP_MS - 1):
            assert (clocks.used(), clocks.trust.is_far_off) == ((DAY_MS, DAY_MS), False)
            clocks.run(STEP_MS)


def test_rule_30_a_jump_ahead_that_no_other_clock_contradicts_is_believed():
    """A virtual machine was paused, and its clock was then set right."""
    clocks = Clocks()
    clocks.told, clocks.ahead_ms = False, DAY_MS
    clocks.run(DOUBT_MS)
    assert clocks.used() == (DAY_MS, DAY_MS)


@pytest.mark.parametrize("ahead_ms", [DAY_MS, -DAY_MS])
def test_rule_30_a_majority_that_jumps_is_followed_after_a_while_and_at_once_by_a_clock_of_it(ahead_ms):
    clocks, jumping = Clocks(), Clocks()
    clocks.cluster_ahead_ms = jumping.cluster_ahead_ms = jumping.ahead_ms = ahead_ms
    jumping.run(STEP_MS)
    assert jumping.used() == (ahead_ms, ahead_ms)
    clocks.run(DOUBT_MS)
    assert clocks.used() == (0, max(0, ahead_ms))
    clocks.run(STEP_MS)
    assert clocks.used() == (ahead_ms, ahead_ms)


@pytest.mark.parametrize("ahead_ms", [DAY_MS, -DAY_MS])
@pytest.mark.parametrize("word", [{"is_alone": True}, {"is_disputed": True}])
def test_rule_30_without_a_majority_tokens_expire_by_the_own_clock(word, ahead_ms):
    trust = ClockSkewDetector()
    trust.on_cluster_time(WALL, 0, **word)
    trust.observe(WALL + ahead_ms, 0)
    assert (trust.agreed(WALL + ahead_ms, 0), trust.is_far_off) == (WALL + ahead_ms, False)


def test_a_clock_that_has_drifted_a_little_is_corrected_but_no_reason_to_give_way():
    clocks = Clocks()
    clocks.ahead_ms = 2 * TOLERANCE_MS
    clocks.run(1_000)
    assert (clocks.used(), clocks.trust.is_far_off) == ((0, 0), False)
