"""What people do in the console, from the login to a found record."""

import json
import re

import pytest
from playwright.sync_api import Page, expect

from penstock.internal.v1 import console_pb2 as console
from penstock.protocol.keys import partition_of
from penstock.v1 import access_service_pb2 as access
from penstock.v1 import producer_service_pb2 as producer
from penstock.v1 import topic_service_pb2 as topics
from tests.access.console_caller import ConsoleCaller
from tests.console.conftest import PASSWORD, WAIT_MS, Site, log_in

pytestmark = pytest.mark.long
expect.set_options(timeout=WAIT_MS)
PARTITIONS = 4
CUSTOMERS = [f"C-{number}" for number in range(40)]
ODD = {
    "markup": b"<img src=x onerror=alert(1)><script>alert(2)</script>",
    "bytes": b"\xff\xfe\x00",
    "direction": "a\u202egnp.exe".encode(),
    "large": b"x" * 1_000_000 + b"the end",
    "number": b'{"id": 12345678901234567890}',
}


@pytest.fixture(scope="module")
def orders(site: Site) -> str:
    """A topic with an order of each customer."""
    publish(site, "orders", {name: json.dumps({"customer": name}).encode() for name in CUSTOMERS})
    return "orders"


def publish(site: Site, topic: str, values: dict[str, bytes]) -> None:
    """Create a topic, and write a record for each key."""
    root = site.root
    root.call(root.topics.CreateTopic, topics.CreateTopicRequest(name=topic, partitions=PARTITIONS))
    records = [producer.PublishRecord(key=key.encode(), value=value) for key, value in values.items()]
    if records:
        root.call(root.producer.Publish, producer.PublishRequest(topic=topic, records=records))


def test_from_the_login_to_a_found_record(page: Page, orders: str) -> None:
    page.goto("/#/topics")
    page.get_by_label("User").fill("keeper")
    page.get_by_label("Password or token").fill("wrong")
    page.get_by_role("button", name="Log in").last.click()
    expect(page.get_by_role("alert")).to_contain_text("user 'keeper' does not exist, or has another password")
    page.get_by_label("Password or token").fill(PASSWORD)
    page.keyboard.press("Enter")
    page.get_by_role("link", name=orders).click()  # the page that was wanted at first
    expect(page.get_by_text(f"{len(CUSTOMERS)} of {len(CUSTOMERS)} records")).to_be_visible()
    page.keyboard.press("/")
    page.keyboard.type("C-17")
    home = partition_of(b"C-17", PARTITIONS)
    expect(page.get_by_text(f"This key belongs to partition {home} of {PARTITIONS}.")).to_be_visible()
    page.keyboard.press("Enter")
    expect(page.get_by_text("1 record found")).to_be_visible()
    page.get_by_role("cell", name="C-17", exact=True).click()
    shown = page.get_by_label("Value", exact=True)
    expect(shown).to_contain_text('"customer": "C-17"')
    page.reload()  # the address has it all
    expect(page.get_by_text("1 record found")).to_be_visible()
    expect(shown).to_contain_text('"customer": "C-17"')
    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_label("Password or token")).to_be_visible()


def test_texts_stay_texts(keeper: Page, site: Site) -> None:
    publish(site, "odd", ODD)
    keeper.goto("/#/topics/odd")
    expect(keeper.get_by_role("cell", name=ODD["markup"].decode())).to_be_visible()
    expect(keeper.get_by_role("cell", name="bytes · fffe00")).to_be_visible()
    expect(keeper.get_by_role("cell", name=r"a\u202egnp.exe")).to_be_visible()
    value = keeper.get_by_label("Value", exact=True)
    keeper.get_by_role("cell", name="number", exact=True).click()
    expect(value).to_contain_text('"id": 12345678901234567890')
    keeper.get_by_role("cell", name="large", exact=True).click()
    for _ in range(2):
        value.get_by_role("button", name="Show more of it").click()
    expect(value.locator("pre")).to_contain_text("the end")


def test_new_records_appear_while_somebody_looks(keeper: Page, site: Site) -> None:
    publish(site, "live", {})
    keeper.goto("/#/topics/live/records?order=live")
    expect(keeper.get_by_text("Waiting for new records")).to_be_visible()
    keeper.get_by_role("button", name="Publish").click()
    keeper.get_by_label("Value", exact=True).fill("by hand")
    keeper.get_by_label("Headers").fill("trace: 7")
    keeper.get_by_role("dialog").get_by_role("button", name="Publish").click()
    keeper.get_by_role("cell", name="by hand").click()
    expect(keeper.get_by_label("Headers")).to_contain_text("trace")


def test_changes_of_a_topic(keeper: Page) -> None:
    keeper.goto("/#/topics")
    keeper.get_by_role("button", name="Create topic").click()
    keeper.get_by_label("Name").fill("made")
    keeper.get_by_role("button", name="Create", exact=True).click()
    expect(keeper.get_by_text("There are no records here.")).to_be_visible()
    keeper.get_by_role("link", name="Settings").click()
    keeper.get_by_role("button", name="Change retention_ms").click()
    keeper.get_by_label("retention_ms").last.fill("2 weeks")
    keeper.get_by_role("button", name="Change", exact=True).click()
    expect(keeper.get_by_role("dialog")).to_contain_text("A duration is a number with ms, s, min, h or d")
    keeper.get_by_label("retention_ms").last.fill("14 d")
    keeper.get_by_role("button", name="Change", exact=True).click()
    expect(keeper.get_by_role("row", name="retention_ms 14 d")).to_be_visible()
    keeper.get_by_role("button", name="Delete", exact=True).click()
    keeper.get_by_label("Type made to delete it").fill("made")
    keeper.get_by_role("dialog").get_by_role("button", name="Delete", exact=True).click()
    expect(keeper.get_by_role("heading", name="Topics")).to_be_visible()
    expect(keeper.get_by_role("link", name="made")).to_have_count(0)


def test_what_somebody_may_not_do_is_not_offered(page: Page, site: Site, orders: str) -> None:
    reader = site.root.user("reader")
    site.root.allow("User:reader", access.OPERATION_READ, access.RESOURCE_TYPE_TOPIC, orders)
    log_in(page, site, "", reader.token)
    page.goto(f"/#/topics/{orders}")
    expect(page.get_by_role("cell", name="C-17", exact=True)).to_be_visible()
    assert page.get_by_role("button", name="Publish").count() == 0
    assert page.get_by_role("button", name="Delete").count() == 0


def test_requests_of_other_sites_are_refused(site: Site) -> None:
    user = ConsoleCaller(site.url)
    answer = user.log_in(site.root.metadata)
    assert answer is not None
    assert answer.headers["Set-Cookie"].partition("; ")[2] == "Path=/; HttpOnly; SameSite=Strict; Max-Age=43200"
    assert user.ask("SummarizeTopics", console.SummarizeTopicsRequest()).status == 200
    own = dict(user.headers)
    for wrong in ({"Host": "other.example"}, {"Origin": "http://other.example"}, {"Content-Type": "text/plain"}):
        user.headers = own | wrong
        assert user.ask("SummarizeTopics", console.SummarizeTopicsRequest()).status == 403
    user.headers = own
    assert user.ask("Logout", console.LogoutRequest()).status == 200
    assert user.ask("SummarizeTopics", console.SummarizeTopicsRequest()).status == 401


def test_the_overview_says_what_is_wrong_and_what_helps(keeper: Page, site: Site, orders: str) -> None:
    site.cluster.kill(2)
    try:
        keeper.goto("/#/")
        health = keeper.get_by_label("Health")
        expect(health).to_contain_text(re.compile(r"broker fenced \(for \d+ \w+\): broker 2 at"))
        expect(health).to_contain_text(re.compile(r"\d+ partitions of .*'orders'"))
        expect(health).to_contain_text("What helps: if it does not run, penstockd start --config FILE on its machine")
    finally:
        site.cluster.start([2])
        site.cluster.wait_serving()
