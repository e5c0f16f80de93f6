"""A task that is written as docs/celery.md shows, without Celery, runs like any other."""

import json
import re

import pytest

from penstock.client import blocking
from tests.client.test_docs import DOCS
from tests.waiting import PATIENCE_S

pytestmark = pytest.mark.long


def test_the_manuals_message_runs_is_retried_and_has_a_result(make_site, tmp_path):
    (text,) = re.findall(r"^```json\n(.*?)^```", (DOCS / "celery.md").read_text(), re.MULTILINE | re.DOTALL)
    message = json.loads(text.replace("tasks.add", "flaky").replace("[2, 3]", r"[\"foreign\"]"))
    (tmp_path / "results").mkdir()
    site = make_site(result_backend=f"file://{tmp_path}/results")
    site.start("a")
    with blocking.Producer(site.cluster.bootstrap) as producer:
        producer.send_and_wait(f"{site.prefix}.tasks.celery", json.dumps(message).encode())
    assert site.app.AsyncResult(message["headers"]["id"]).get(PATIENCE_S) == "foreign"
    assert site.count("start") == {"foreign": 3}
