"""layouts.txt has the facts of a jar's definitions, and nothing else of them."""

import io
import zipfile

import pytest

from penstock.node.kafka.schemas import extract, layouts

pytestmark = pytest.mark.long

DEFINITION = """
// A comment.
{"name": "BrewRequest", "apiKey": 7, "validVersions": "0-3", "flexibleVersions": "2+",
 "commonStructs": [{"name": "Cup", "fields": [{"name": "SizeML", "type": "int32", "versions": "0+", "default": -1}]}],
 "fields": [
  {"name": "Pots", "type": "[]Pot", "versions": "1-2", "nullableVersions": "2", "about": "A sentence.",
   "fields": [{"name": "Cups", "type": "[]Cup", "versions": "0+"}]},
  {"name": "Hint", "type": "string", "versions": "3+", "taggedVersions": "3+", "tag": 0, "default": "null"}]}
"""
FACTS = """
BrewRequest key=7 versions=0-3 flexible=2+
  Cup
    size_ml int32 default=-1
  Pot
    cups []Cup
  BrewRequest
    pots []Pot versions=1-2 nullable=2
    hint string versions=3+ tagged=3+ tag=0 default=null
"""


@pytest.fixture
def jar() -> bytes:
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        archive.writestr("common/message/BrewRequest.json", DEFINITION)
    return content.getvalue()


def test_only_the_facts_are_taken_and_all_are_read_again(jar: bytes) -> None:
    assert extract.text_of(jar, ["BrewRequest"]) == extract.HEAD + FACTS
    assert layouts.parse(extract.HEAD + FACTS) == {"BrewRequest": extract.message_of(DEFINITION)}


def test_a_message_that_the_jar_lacks_is_named(jar: bytes) -> None:
    with pytest.raises(extract.ExtractionError, match="has no message PourRequest"):
        extract.text_of(jar, ["PourRequest"])


def test_the_file_is_of_the_pinned_version() -> None:
    assert layouts.FILE.read_text().startswith(extract.HEAD), "run `make kafka-layouts`"
