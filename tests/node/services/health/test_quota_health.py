"""What health and the metrics say of the quotas of prefixes."""

import pytest

from penstock.node.listeners.metrics.families import quota_metrics
from penstock.node.services.health import quota_health
from penstock.node.services.health.quota_health import QuotaHealthMonitor
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long


class Watched:
    def __init__(self, **limits: int) -> None:
        self.world, self.is_controller = World.with_nodes(3), True
        self.world.do(alter_prefix_quota={"prefix": "ads.", "put": limits})
        self.monitor = QuotaHealthMonitor(lambda: self.world.image, lambda: self.is_controller)

    def at(self, used: int) -> list[str]:
        self.world.do(note_prefix_usage={"usages": [{"prefix": "ads.", "key": "stored_bytes", "used": used}]})
        return [one.reason for one in self.monitor.conditions()]

    def series(self) -> list[tuple[str, str, float]]:
        families = quota_metrics(self.monitor.usages())
        return [(one.name, one.labels["key"], one.value) for family in families for one in family.samples]


def test_a_warning_begins_at_the_share_and_ends_below_it() -> None:
    watched, near = Watched(stored_bytes=100), ["QUOTA_NEAR"]
    assert [watched.at(used) for used in (79, 80, 100, 99, 75, 74)] == [[], near, ["QUOTA_REACHED"], near, near, []]


def test_the_message_alone_says_everything() -> None:
    """Older clients have no advice for the reason."""
    watched = Watched(partitions=1)
    watched.world.create("ads.clicks")
    (warning,) = watched.monitor.conditions()
    assert not warning.is_problem
    assert warning.message == (
        "the prefix 'ads.' cannot grow, since it uses 1 of its quota partitions=1: delete topics that are not used, "
        "or have the quota raised"
    )


def test_a_limit_of_0_warns_only_if_something_uses_it() -> None:
    watched = Watched(stored_bytes=0, queues=0)
    assert (watched.monitor.conditions(), watched.at(0), watched.at(1)) == ([], [], ["QUOTA_REACHED"])


def test_only_the_controller_reports_and_only_what_is_measured() -> None:
    watched = Watched(stored_bytes=7)
    assert watched.series() == [("penstock_quota_limit", "stored_bytes", 7)]
    watched.at(9)
    assert watched.series()[0] == ("penstock_quota_used", "stored_bytes", 9)
    watched.is_controller = False
    assert (watched.series(), watched.monitor.conditions()) == ([], [])


def test_names_are_counted_again_only_after_a_change(monkeypatch: pytest.MonkeyPatch) -> None:
    watched, counted, count = Watched(partitions=9), [], quota_health.usages
    monkeypatch.setattr(quota_health, "usages", lambda image: counted.append(image) or count(image))
    assert [watched.monitor.usages()[0].used for _ in range(3)] == [0, 0, 0]
    watched.world.create("ads.clicks")
    assert (watched.monitor.usages()[0].used, len(counted)) == (1, 2)
