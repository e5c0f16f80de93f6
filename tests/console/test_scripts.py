"""Parts of the console's scripts that need no node."""

import json
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, Route

from penstock.node.console.listener import static_files
from tests.console.browser import browser, chromium

pytestmark = pytest.mark.long
URL = "http://console.localhost"


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    """A page with the console's files, which come from no server."""
    program = chromium()
    if program is None:
        pytest.skip("there is no Chromium on this machine: install the package `chromium`")
    files = static_files()

    def answer(route: Route) -> None:
        found = files.get(route.request.url.removeprefix(URL))
        if found is None:
            route.fulfill(body="", content_type="text/html")
        else:
            route.fulfill(body=found.body, content_type=found.media_type)

    with browser(program, tmp_path_factory.mktemp("profile")) as context:
        opened = context.new_page()
        opened.route("**/*", answer)
        opened.goto(f"{URL}/empty")
        yield opened


def test_json_is_indented_and_keeps_its_numbers(page: Page) -> None:
    document = {"a": [1, 2.5, {"b": None, "c": []}], "d": {}, "e": 'x{",:\\"', "f": [[]], "g": 12345678901234567890}
    script = 'async (text) => (await import("/static/lib/json.js")).pretty(text)'
    assert page.evaluate(script, json.dumps(document)) == json.dumps(document, indent=2)


def test_a_click_on_show_more_survives_new_figures(page: Page) -> None:
    script = """async () => {
        const { Table } = await import("/static/lib/table.js");
        window.table = new Table("Things", [{ name: "Thing", cell: String }]);
        table.update([...Array(150).keys()]);
        document.body.replaceChildren(table.element);
    }"""
    page.evaluate(script)
    page.get_by_role("button", name="Show more").hover()
    page.mouse.down()
    page.evaluate("table.update(table.items)")
    page.mouse.up()
    assert page.evaluate("table.body.rows.length") == 150


def test_a_click_in_a_table_survives_new_figures(page: Page) -> None:
    script = """async () => {
        const { Table } = await import("/static/lib/table.js");
        const { h } = await import("/static/lib/dom.js");
        const cell = (text) => h("button", { onclick: () => (window.clicked = text) }, text);
        window.table = new Table("Things", [{ name: "Thing", cell }]);
        table.update(["old"]);
        document.body.replaceChildren(table.element);
    }"""
    page.evaluate(script)
    page.get_by_role("button", name="old").hover()
    page.mouse.down()
    page.evaluate('table.update(["new"])')
    page.mouse.up()
    page.get_by_role("button", name="new").wait_for()
    assert page.evaluate("window.clicked") == "old"


TRENDS = """async ({ name, look_s, commit_s, read, members, unknown }) => {
    const { follow, trend } = await import("/static/lib/lag.js");
    const said = [];
    for (let s = 100.3; s < 220; s += look_s) {
        const partitions = [0, 1, 2].map((partition) => {
            const end = Math.floor(100 * s) + 50_000;
            const committed_s = (Math.floor(s / commit_s + partition / 3) - partition / 3) * commit_s;
            const offset = Math.floor(read * committed_s) + (read === 100 ? 49_995 : 0);
            const member_id = `member-${partition}`;
            return { topic: "t", partition, member_id, committed: offset, end, lag: end - offset };
        });
        const offsets = partitions.reduce((sum, one) => sum + one.lag, 0);
        const lag = { offsets, partitions: 3, unknown, held_back: 0 };
        const shown = trend(lag, follow({ group_id: name, members }, partitions, "", 1000 * s));
        said.push(shown.textContent ?? shown);
    }
    return said;
}"""
"""What is said of a group at each look. Each partition gets 100 records a second, and its member reads `read`."""


def trends(page: Page, look_s: float, commit_s: float, read: int, members: int = 3, unknown: int = 0) -> list[str]:
    case = {"look_s": look_s, "commit_s": commit_s, "read": read, "members": members, "unknown": unknown}
    said: list[str] = page.evaluate(TRENDS, {"name": str(case), **case})
    return said


@pytest.mark.parametrize("look_s", [3.0, 5.1])
@pytest.mark.parametrize("commit_s", [1, 5, 30])
def test_a_group_that_keeps_up_never_grows_or_shrinks(page: Page, look_s: float, commit_s: int) -> None:
    said = trends(page, look_s, commit_s, read=100)
    assert set(said) == {"…", "keeps up"}
    assert said[-1] == "keeps up"


def test_a_group_with_an_unknown_lag_never_keeps_up(page: Page) -> None:
    assert set(trends(page, 5, 5, read=100, unknown=1)) == {"unknown in 1 of 3 partitions"}


def test_a_lag_that_changes_is_told_with_its_rate(page: Page) -> None:
    assert trends(page, 5, 5, read=60)[-1] == "grows by 120/s"
    assert trends(page, 5, 5, read=150)[-1].startswith("shrinks by 150/s")
    assert trends(page, 5, 5, read=0, members=0)[2] == "grows by 300/s"


def test_members_that_commit_nothing_are_named_before_their_lag_counts(page: Page) -> None:
    said = trends(page, 5, 5, read=0)
    assert said[4] == "no commit for 20 s"
    assert said[-1].startswith("grows by")


def test_a_counter_that_begins_anew_has_no_rate(page: Page) -> None:
    script = """async (looks) => {
        const { observe } = await import("/static/lib/rates.js");
        return looks.map(([ms, value]) => observe("counter", value, ms));
    }"""
    looks = [[0, 100], [1_000, 110], [2_000, 3], [3_000, 5], [200_000, 900]]
    assert page.evaluate(script, looks) == [None, 10, None, 2, None]


def test_a_plot_has_gaps_and_marks_what_is_partial(page: Page) -> None:
    script = """async (histories) => {
        const { linesOf, trafficOf } = await import("/static/lib/plots.js");
        const step = (rate) => (rate === null ? { missed: true, rate: 0 } : { rate });
        const nodes = histories.map((rates) => ({ figures: { traffic: rates.map(step) } }));
        return linesOf(trafficOf(nodes, "rate")).map((line) => [line.isPartial, line.points.map(({ value }) => value)]);
    }"""
    frozen, restarted = [1, 2, None, 3, 4, 5], [10, 20]
    assert page.evaluate(script, [frozen]) == [[False, [1, 2]], [False, [3, 4, 5]]]
    assert page.evaluate(script, [frozen, restarted]) == [[True, [1, 2]], [True, [3, 14]], [False, [14, 25]]]
