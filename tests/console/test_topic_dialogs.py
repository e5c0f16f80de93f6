"""The dialogs that create and delete a topic, add partitions and change settings: each change happens once."""

import re
from uuid import uuid4

import pytest
from playwright.sync_api import expect

from penstock.client.admin.topic_config import config_message, config_of
from penstock.node.console.setting_plans import SHOWN
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as queues
from penstock.v1 import topic_service_pb2 as pb
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from tests.console.dialogs import NOT_SO_FAR, each_fault, hold, notice, press, press_losing, problem
from tests.console.faults import lose_request

pytestmark = pytest.mark.long


class Topic:
    """A topic with a name of its own, which does not exist yet."""

    def __init__(self, page, root):
        self.page, self.root, self.name = page, root, f"t-{uuid4().hex[:8]}"

    def create(self, **config):
        request = pb.CreateTopicRequest(name=self.name, partitions=1, config=config_message(config))
        self.root.call(self.root.topics.CreateTopic, request)

    def alter(self, **config):
        self.root.call(self.root.topics.AlterTopic, pb.AlterTopicRequest(name=self.name, config=config_message(config)))

    def replace(self):
        self.root.call(self.root.topics.DeleteTopic, pb.DeleteTopicRequest(name=self.name))
        self.create()

    def described(self):
        return self.root.call(self.root.topics.DescribeTopic, pb.DescribeTopicRequest(name=self.name)).topic

    def exists(self):
        request = pb.DescribeTopicRequest(name=self.name)
        return self.root.refusal(self.root.topics.DescribeTopic, request) is not Reason.UNKNOWN_TOPIC

    @property
    def config(self):
        return config_of(self.described().config)

    def open(self, tab, button):
        self.page.goto(f"/#/topics/{self.name}/{tab}")
        self.page.get_by_role("button", name=button, exact=True).click()

    def ask_to_create(self):
        self.page.goto("/#/topics")
        self.page.get_by_role("button", name="Create topic").click()
        self.page.get_by_role("dialog").get_by_label("Name").fill(self.name)

    def ask_to_delete(self):
        self.open("settings", "Delete")
        self.page.get_by_label(f"Type {self.name} to delete it").fill(self.name)

    def ask_to_set(self, setting, text):
        self.open("settings", f"Change {setting}")
        field = self.page.get_by_role("dialog").locator("input, select")
        field.select_option(text) if field.evaluate("one => one.localName") == "select" else field.fill(text)


@pytest.fixture
def topic(keeper, site):
    return Topic(keeper, site.root)


@each_fault("answer")
@pytest.mark.parametrize(
    ("keeps", "policy", "replicas"),
    [
        ("the latest record of each key", "compact", "1"),
        pytest.param("all records", "delete", "", marks=pytest.mark.nightly),
    ],
)
def test_create(keeper, topic, lost, keeps, policy, replicas):
    topic.ask_to_create()
    dialog = keeper.get_by_role("dialog")
    dialog.get_by_role("spinbutton", name="Partitions").first.fill("2")
    dialog.get_by_label("Replicas").fill(replicas)
    dialog.get_by_label("Keeps").select_option(label=keeps)
    press_losing(keeper, lost, "CreateTopic", "Create")
    expect(keeper.get_by_role("heading", level=1)).to_have_text(topic.name)
    made = topic.described()
    assert (len(made.partitions), made.replication_factor, topic.config.cleanup_policy) == (
        2,
        int(replicas or 2),
        policy,
    )


@pytest.mark.nightly
def test_a_topic_that_somebody_else_has_created_is_not_taken_for_ours(keeper, topic):
    topic.ask_to_create()
    route = hold(keeper, "CreateTopic", "Create")
    topic.create()
    route.abort()
    expect(problem(keeper)).to_contain_text("already exists")


@each_fault("answer")
def test_delete(keeper, topic, lost):
    topic.create()
    topic.ask_to_delete()
    press_losing(keeper, lost, "DeleteTopic", "Delete")
    expect(notice(keeper)).to_have_text(f"Topic {topic.name} is deleted.")
    expect(keeper.get_by_role("heading", level=1)).to_have_text("Topics")
    assert not topic.exists()


@pytest.mark.parametrize("dialog", ["Delete", "Add", "Change"])
def test_a_new_topic_of_the_same_name_is_left_alone(keeper, topic, dialog):
    topic.create()
    {
        "Delete": topic.ask_to_delete,
        "Add": lambda: topic.open("partitions", "Add partitions"),
        "Change": lambda: topic.ask_to_set("min_dirty_ratio", "0.1"),
    }[dialog]()
    topic.replace()
    press(keeper, dialog)
    expect(problem(keeper)).to_contain_text("deleted")
    assert (len(topic.described().partitions), topic.config.min_dirty_ratio) == (1, 0.5)


@each_fault("request")
def test_add_partitions(keeper, topic, lost):
    topic.create()
    topic.open("partitions", "Add partitions")
    keeper.get_by_label("Number of partitions").fill("3")
    press_losing(keeper, lost, "AddPartitions", "Add")
    expect(notice(keeper)).to_have_text(f"Topic {topic.name} now has 3 partitions.")
    assert len(topic.described().partitions) == 3


@pytest.mark.nightly
def test_adding_partitions_warns_of_compaction_and_ordered_queues(keeper, site, topic):
    topic.create(cleanup_policy="compact")
    request = queues.CreateQueueRequest(queue="in-order", topics=[topic.name], settings={"ordered": True})
    site.root.persistently(QueueServiceStub(site.root.channel).CreateQueue, request)
    topic.open("partitions", "Add partitions")
    expect(keeper.get_by_role("dialog").get_by_role("status")).to_contain_text(re.compile(r"compacted.*: in-order\."))


@each_fault("answer")
def test_change_a_setting_and_go_back_to_the_default(keeper, topic, lost):
    topic.create()
    topic.ask_to_set("retention_ms", "7 d")
    keeper.keyboard.down("Enter")
    expect(keeper.get_by_role("dialog")).to_contain_text("This may delete records")
    keeper.keyboard.down("Enter")  # it is still held
    keeper.keyboard.up("Enter")
    assert topic.config.retention_ms is None
    press_losing(keeper, lost, "ChangeSetting", "Change anyway")
    expect(notice(keeper)).to_have_text("retention_ms is now 604800000 (7 d).")
    assert topic.config.retention_ms == 604_800_000
    topic.open("settings", "Change retention_ms")
    press_losing(keeper, lost, "ChangeSetting", "Back to the default")
    expect(notice(keeper)).to_have_text("retention_ms is now unlimited.")
    assert topic.config.retention_ms is None


@pytest.mark.nightly
def test_a_default_that_deletes_records_needs_a_second_press(keeper, topic):
    topic.create(cleanup_policy="compact", min_compaction_lag_ms=60_000)
    topic.open("settings", "Change min_compaction_lag_ms")
    press(keeper, "Back to the default")
    expect(keeper.get_by_role("dialog")).to_contain_text("would change from 60000 (1 min) to 0")
    assert topic.config.min_compaction_lag_ms == 60_000
    press(keeper, "Change anyway")
    expect(notice(keeper)).to_contain_text("min_compaction_lag_ms is now 0")


def test_compact_takes_the_retention_away_but_only_as_previewed(keeper, topic):
    topic.create(retention_ms="1 h")
    topic.ask_to_set("cleanup_policy", "compact")
    press(keeper, "Change")
    expect(keeper.get_by_role("dialog")).to_contain_text("retention_ms would change from 3600000 (1 h) to unlimited.")
    topic.alter(retention_bytes=2048)
    press(keeper, "Change anyway")
    expect(problem(keeper)).to_contain_text("have changed meanwhile")
    assert topic.config.cleanup_policy == "delete"
    press(keeper, "Change")
    expect(keeper.get_by_role("dialog")).to_contain_text("retention_bytes would change from 2048 (2 KiB) to 0")
    press(keeper, "Change anyway")
    expect(notice(keeper)).to_contain_text("cleanup_policy is now compact.")
    assert (topic.config.cleanup_policy, topic.config.retention_ms) == ("compact", None)


@pytest.mark.nightly
def test_an_empty_field_is_not_saved_and_the_page_follows_other_changes(keeper, topic):
    topic.create()
    topic.ask_to_set("min_dirty_ratio", "")
    press(keeper, "Change")
    expect(problem(keeper)).to_have_text("min_dirty_ratio cannot be empty. Type a number from 0 to 1, as in 0.5.")
    assert topic.config.min_dirty_ratio == 0.5
    press(keeper, "Cancel")
    topic.alter(min_dirty_ratio=0.25)
    expect(keeper.get_by_role("row", name="min_dirty_ratio 0.25")).to_be_visible()


def other_texts(setting):
    """Return each choice of a setting but its default, or one value that can be typed."""
    if setting.choices:
        return [one.name for one in setting.choices if one.number != setting.default]
    by_type = {"BOOLEAN": "true", "RATIO": "0.25", "REPLICA_COUNT": "2"}
    return [by_type.get(setting.type.name, "7200001")]


@pytest.mark.nightly
@pytest.mark.parametrize(("name", "text"), [(name, text) for name, one in SHOWN.items() for text in other_texts(one)])
def test_each_setting_and_each_choice(keeper, topic, name, text):
    topic.create(remote_storage=name.startswith("local_"))
    before = getattr(topic.config, name)
    topic.ask_to_set(name, text)
    press(keeper, "Change")
    for button, value in ((None, text), ("Back to the default", str(before).lower().replace("none", "unlimited"))):
        if button:
            expect(keeper.get_by_role("row", name=f"{name} {text}").first).to_be_visible()
            topic.open("settings", f"Change {name}")
            press(keeper, button)
        told, anyway = notice(keeper).get_by_text(f"{name} is now {value}"), keeper.get_by_text("Change anyway")
        expect(told.or_(anyway)).to_be_visible()
        if anyway.is_visible():
            anyway.click()
        expect(told).to_be_visible()
        assert str(getattr(topic.config, name)).lower() == (str(before).lower() if button else text)


def test_an_outcome_stays_unknown_until_the_node_answers(keeper, topic):
    topic.create()
    topic.open("partitions", "Add partitions")
    route = hold(keeper, "AddPartitions", "Add")
    route.fetch()
    lose_request(keeper, "DescribeTopic", times=1_000)
    route.abort()
    expect(problem(keeper)).to_contain_text(re.compile("not known whether the change was made.*does not answer"))
    expect(keeper.get_by_role("button", name="Add", exact=True)).to_be_disabled()
    expect(keeper.get_by_label("Number of partitions")).to_be_disabled()
    keeper.unroute("**/api/DescribeTopic")
    expect(notice(keeper)).to_contain_text("now has 2 partitions")


@pytest.mark.parametrize("arrives", [True, pytest.param(False, marks=pytest.mark.nightly)])
def test_a_request_that_is_held_up_is_waited_for(keeper, topic, arrives):
    topic.create()
    topic.ask_to_delete()
    route = hold(keeper, "DeleteTopic", "Delete")
    request = route.request.post_data
    route.abort()
    expect(problem(keeper)).to_contain_text(NOT_SO_FAR)
    press(keeper, "Close")
    if arrives:
        assert keeper.request.post("/api/DeleteTopic", data=request, headers={"Content-Type": "application/json"}).ok
    else:
        keeper.evaluate("() => { const now = performance.now.bind(performance); performance.now = () => now() + 6e4; }")
    expect(notice(keeper)).to_contain_text("is deleted" if arrives else "The change was not made")
    assert topic.exists() != arrives
