"""The schema registry's support for JSON Schema: drafts 4, 6, 7, 2019-09 and 2020-12.

**What is a schema.** What the meta-schema of its draft allows (`jsonschema-rs` checks it), without a `$ref` that
leads nowhere or only back to itself. A `$ref` is looked up in the schema and its references; nothing is ever fetched.
The text that is stored has no white space between its parts; `normalized` has its keys sorted, too.

**What is compatible.** Each value that is valid by the writer's schema must be valid by the reader's. This is proved
for each constraint of the reader's schema (`rules`): each must follow from what is known of the writer's values
(`facts`). For objects that means:

- A property may be added where the writer's schema is closed, or takes only what fits the property's schema. An open
  schema may have written anything under that name.
- A property may be removed where the reader's schema is open, or takes what the property's schema allows.
- A property may become optional, but not required, not even with a default: readers check before they fill in.

**Limits.** A schema whose compatibility cannot be proved is refused. That happens to compatible schemas if only several
constraints together rule a value out. `unevaluatedProperties` and `unevaluatedItems` beside `anyOf`, `oneOf` or `if`,
and a `$dynamicRef` with several targets, are only compatible with themselves. Patterns and formats are compared as
text. A schema has at most 1 MiB of text and 200 levels of nesting with all references, 100 000 schemas inside of it,
and 100 000 steps for a comparison.
"""

from penstock.node.schemas.json.format import JsonSchemaFormat as JsonSchemaFormat
