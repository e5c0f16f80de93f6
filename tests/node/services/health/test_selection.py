"""Which groups and queues keep their metrics when there are too many."""

from hashlib import sha256

import pytest

from penstock.node.services.health.selection import TEAM_PLACES, Backlog, Urgency, choose

pytestmark = pytest.mark.long

BEHIND, ACTIVE, LAGGING, IDLE = Urgency
MOST = 200


def many(prefix: str, count: int, urgency: Urgency) -> dict[str, Urgency]:
    return {f"{prefix}{number}": urgency for number in range(count)}


@pytest.mark.parametrize(("first", "later"), [(BEHIND, LAGGING), (ACTIVE, LAGGING), (LAGGING, IDLE)])
def test_the_urgent_ones_come_first(first: Urgency, later: Urgency) -> None:
    urgent = many("team.z", MOST, first)
    assert choose(many("team.a", MOST, later) | urgent, MOST) == urgent.keys()


def test_one_that_falls_behind_is_not_displaced_by_the_active_ones_of_its_team() -> None:
    assert "g999x" in choose(many("g", 1_000, ACTIVE) | {"g999x": BEHIND}, MOST)


@pytest.mark.parametrize(("ads", "shop"), [("ads.", "shop."), ("com.acme.ads-", "com.acme.shop-"), ("a", "s")])
def test_busy_teams_share_the_places(ads: str, shop: str) -> None:
    small = many(shop, 60, ACTIVE)
    assert choose(many(ads, 1_000, ACTIVE) | small, MOST) >= small.keys()
    chosen = choose(many(ads, 1_000, ACTIVE) | many(shop, 500, ACTIVE), MOST)
    assert len(chosen) == MOST
    assert abs(sum(name.startswith(shop) for name in chosen) - MOST // 2) <= TEAM_PLACES


def test_abandoned_groups_do_not_hide_another_teams_active_ones() -> None:
    active = many("shop.", 40, ACTIVE)
    assert choose(many("ads.", 1_000, BEHIND) | active, MOST) >= active.keys()


def test_random_names_do_not_hide_others() -> None:
    random = {sha256(bytes(number)).hexdigest(): ACTIVE for number in range(1_000)}
    assert choose(random | many("shop-", 10, ACTIVE), MOST) >= many("shop-", 10, ACTIVE).keys()


@pytest.mark.parametrize(("dot", "prefixes"), [(".", ()), ("-", ("shop-",))])
def test_a_quiet_team_keeps_its_first_places(dot: str, prefixes: tuple[str, ...]) -> None:
    shop = many(f"shop{dot}", 20, IDLE) | {f"shop{dot}billing": LAGGING}
    kept = choose(many(f"ads{dot}", 1_000, ACTIVE) | shop, MOST, prefixes) & shop.keys()
    assert len(kept) == TEAM_PLACES
    assert f"shop{dot}billing" in kept


def test_a_backlog_grows_until_it_falls() -> None:
    backlog, seen = Backlog(5), []
    for size in (5, 6, 6, 4, 0):
        backlog = backlog.then(size, 1.0)
        seen.append(backlog.urgency(has_members=False))
    assert seen == [LAGGING, BEHIND, BEHIND, LAGGING, IDLE]
    assert [Backlog(1, age_s).urgency(has_members=True) for age_s in (1, 60)] == [ACTIVE, BEHIND]
