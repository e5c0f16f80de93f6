"""Who gets how much of the budget for stalled writes."""

import itertools

import pytest

from penstock.node.network.stall_budget import RAMP_BYTES, StallBudget

LIMIT = 800


@pytest.fixture
def budget():
    made = StallBudget(LIMIT, LIMIT)
    made.ramp(is_stalled=True)
    return made


def fill(budget, fits, tenant, size=10, memory=0):
    """Charge writes of a tenant while they fit, and return how many did."""
    count = 0
    while fits(tenant):
        budget.charge(object(), tenant, size, memory)
        count += 1
    return count


def test_new_writes_of_one_tenant_get_the_limit_and_those_in_flight_half_as_much_again(budget):
    fill(budget, budget.fits_new, "ads")
    assert budget.used == LIMIT
    fill(budget, budget.fits_in_flight, "ads")
    assert budget.used == 1.5 * LIMIT


@pytest.mark.parametrize(("rule", "tenants"), [("fits_new", 8), ("fits_in_flight", 4)])
def test_other_tenants_get_an_eighth_each_up_to_twice_the_limit(budget, rule, tenants):
    fill(budget, getattr(budget, rule), "ads")
    shares = [10 * fill(budget, budget.fits_new, f"team{number}") for number in range(10)]
    assert shares == [LIMIT / 8] * tenants + [0] * (10 - tenants)
    assert not budget.fits_in_flight("late")


def test_four_other_tenants_get_an_eighth_of_the_memory(budget):
    taken = [10 * fill(budget, budget.has_memory, f"team{number}", 0, 10) for number in range(6)]
    assert taken == [LIMIT, 100, 100, 100, 100, 0]


def test_the_window_ramps_up_to_the_limit_and_begins_again_after_a_stall():
    budget = StallBudget(32 * RAMP_BYTES, LIMIT)
    for _ in range(2):
        fill(budget, budget.fits_new, "ads", RAMP_BYTES)
        seen = []
        for _ in range(33):
            budget.ramp(is_stalled=True)
            seen.append(budget.used // RAMP_BYTES + fill(budget, budget.fits_new, "ads", RAMP_BYTES))
        assert seen == [4, 4, *range(4, 33), 32, 32], "a fair share needs no window"
        budget.ramp(is_stalled=False)
        for write in list(budget.charges):
            budget.release(write)


def test_released_writes_leave_nothing_behind(budget):
    writes = list(itertools.product(("ads", "shop"), range(3)))
    for write in writes:
        budget.charge(write, write[0], 100, 200)
        budget.resize(write, -50 * write[1])
    assert (budget.used, budget.memory_used) == (300, 1_200)
    for write in writes * 2:
        budget.release(write)
    assert (budget.used, budget.memory_used, budget.charges) == (0, 0, {})
    assert not budget._bytes_of.keys() | budget._memory_of.keys()
