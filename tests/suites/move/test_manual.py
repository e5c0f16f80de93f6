"""The suite reads commands and files from a page as a reader would."""

import pytest

from tests.suites.move.manual import ManualPage, read_manual

pytestmark = pytest.mark.long

PAGE = """
```shell
export SOURCE=kafka-1:9092
penstock mirror run --dry-run
penstock mirror run    # it's long
```

1. A step:

   ```shell
   penstock mirror promote \\
       'orders' --all
   ```

   ```properties
   # a = comment
   a->b.topics = x, y
   servers = there:9092
   ```

`penstock mirror check` is no command here.
"""


def test_commands_are_found_by_their_options():
    page = ManualPage(PAGE)
    assert page.command("run") == ["mirror", "run"]
    assert page.command("run", "--dry-run") == ["mirror", "run", "--dry-run"]
    assert page.command("promote", "--all") == ["mirror", "promote", "orders", "--all"]
    for name in ("promote", "check"):
        with pytest.raises(LookupError):
            page.command(name)


def test_only_what_the_page_names_gets_another_value():
    page = ManualPage(PAGE)
    assert page.variables({"SOURCE": "here"}) == {"SOURCE": "here"}
    assert page.properties({"servers": "here"}) == {"a->b.topics": "x, y", "servers": "here"}
    with pytest.raises(LookupError):
        page.variables({"TARGET": "here"})
    with pytest.raises(LookupError):
        page.properties({"other": "here"})


def test_the_manual_has_all_that_the_suite_takes_from_it():
    manual = read_manual("kafka:1", "penstock:1", ["orders"])
    assert manual.move_group == ["mirror", "move-group"]
    assert manual.way_back["penstock.consumer.isolation.level"] == "read_committed"
