import json
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from penstock.node.schemas.format import ReferencedSchema, SchemaParseError
from penstock.node.schemas.json import JsonSchemaFormat
from penstock.protocol.schemas.json_drafts import DRAFTS

pytestmark = pytest.mark.long

DRAFT_2020 = "https://json-schema.org/draft/2020-12/schema"


def parse(schema, *references):
    text = schema if isinstance(schema, str) else json.dumps(schema)
    return JsonSchemaFormat().parse(text, [ReferencedSchema(name, json.dumps(other)) for name, other in references])


def rules(reader, writer):
    return [(problem.path, problem.rule) for problem in JsonSchemaFormat().problems(reader, writer)]


def test_the_text_loses_only_its_white_space():
    parsed = parse('{ "type" : "object",\n "properties": {"é": {"type": "string"}, "a": {}} }')
    assert parsed.text == '{"type":"object","properties":{"é":{"type":"string"},"a":{}}}'
    assert parsed.normalized == '{"properties":{"a":{},"é":{"type":"string"}},"type":"object"}'


INVALID = {
    "no JSON": ("{", "not valid JSON"),
    "no schema": ([], "#: a schema is an object or a boolean, not []"),
    "an unknown type": ({"properties": {"a": {"type": "text"}}}, "#/properties/a/type: "),
    "a negative length": ({"items": {"minLength": -1}}, "#/items/minLength: "),
    "an unknown draft": ({"$schema": "http://json-schema.org/draft-03/schema"}, "`$schema` is 'http://json-"),
    "no URI": ({"$schema": 7}, "`$schema` is '7'"),
    "a dialect with later keywords": ({"$schema": "urn:mine", "items": {"prefixItems": []}}, "lacks `prefixItems`"),
    "a `$ref` to nowhere": (
        {"properties": {"a": {"$ref": "#/definitions/A"}}},
        "#/properties/a: the `$ref` '#/definitions/A' leads to no schema",
    ),
    "a `$ref` to nowhere in what is not used": (
        {"definitions": {"A": {"$ref": "b.json"}}},
        "#/definitions/A: the `$ref`",
    ),
    "a `$ref` to what is no schema": ({"x": {"type": 5}, "items": {"$ref": "#/x"}}, "#/items (#/x)/type: "),
    "a `$ref` to itself": ({"definitions": {"A": {"$ref": "#/definitions/A"}}}, "refers to itself without end"),
    "schemas that only refer to each other": (
        {"definitions": {"A": {"anyOf": [{"$ref": "#/definitions/B"}]}, "B": {"allOf": [{"$ref": "#/definitions/A"}]}}},
        "refers to itself without end",
    ),
    "half of a surrogate pair": ('{"title": "\\udc00"}', "half of a surrogate pair"),
}


@pytest.mark.parametrize("name", INVALID)
def test_what_is_no_schema_is_refused_with_its_place(name):
    schema, message = INVALID[name]
    with pytest.raises(SchemaParseError) as error:
        parse(schema)
    assert message in str(error.value)


@pytest.mark.parametrize("draft", DRAFTS, ids=lambda draft: draft.uri)
@pytest.mark.parametrize("change", [str, lambda uri: uri.rstrip("#"), lambda uri: uri.replace("http:", "https:")])
def test_each_draft_is_known_by_its_usual_names(draft, change):
    keyword = "definitions" if "draft-0" in draft.uri else "$defs"
    parse({"$schema": change(draft.uri), keyword: {"A": {"type": "string"}}, "items": {"$ref": f"#/{keyword}/A"}})


def test_a_keyword_counts_only_in_its_drafts():
    old, new = ({"$schema": DRAFTS[index].uri} for index in (0, -1))
    assert rules(parse({**old, "const": 1}), parse(old)) == []
    assert rules(parse({**new, "const": 1}), parse(new)) != []
    # Beside a `$ref`, older drafts ignore everything.
    assert rules(parse({"$ref": "#/definitions/A", "definitions": {"A": {}}, "minLength": 5}), parse({})) == []
    assert rules(parse({**new, "$ref": "#/$defs/A", "$defs": {"A": {}}, "minLength": 5}), parse(new)) != []


def test_an_exclusive_limit_of_draft_4():
    old = {"$schema": DRAFTS[0].uri, "type": "number", "minimum": 0}
    assert rules(parse({**old, "exclusiveMinimum": True}), parse(old)) == [("", "minimum_narrowed")]
    assert rules(parse(old), parse({**old, "exclusiveMinimum": True})) == []


@pytest.mark.parametrize("own_id", [None, "https://shop.example/schemas/order.json"])
@pytest.mark.parametrize("name", ["line.json", "https://shop.example/schemas/line.json"])
def test_a_reference_is_found_by_name_and_by_uri(own_id, name):
    size = {"type": "string"}
    line = {"type": "object", "properties": {"size": {"$ref": "size.json#/definitions/Size"}}}
    order = {"items": {"$ref": name}} | ({"$id": own_id} if own_id else {})
    references = [("size.json", {"definitions": {"Size": size}}), (name, line)]
    if name != "line.json":
        references[0] = ("https://shop.example/schemas/size.json", references[0][1])
    parsed = parse(order, *references)
    whole = parse({"items": {"type": "object", "properties": {"size": {"type": "number"}}}})
    assert rules(whole, parsed) == [("[].size", "type_narrowed")]


def test_a_reference_may_have_another_draft():
    names = {"$schema": DRAFT_2020, "prefixItems": [{"type": "string"}]}
    parsed = parse({"$ref": "names.json"}, ("names.json", names))
    assert rules(parse({"items": [{"type": "number"}]}), parsed) == [("[0]", "type_narrowed")]


def test_an_error_in_a_reference_names_it():
    with pytest.raises(SchemaParseError, match=r"a\.json#/type: "):
        parse({}, ("a.json", {"type": 5}))


def test_nothing_is_fetched():
    asked = []

    class Server(BaseHTTPRequestHandler):
        def do_GET(self):
            asked.append(self.path)
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"{}")

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Server) as server:
        thread = Thread(target=server.serve_forever)
        thread.start()
        url = f"http://127.0.0.1:{server.server_port}/a"
        for schema in ({"$ref": url}, {"$schema": url}, {"items": {"$schema": url, "$ref": f"{url}#/b"}}, {"$id": url}):
            try:
                parse(schema)
            except SchemaParseError as error:
                assert url in str(error)  # noqa: PT017 - one of them is valid
        server.shutdown()
        thread.join()
    assert asked == []
