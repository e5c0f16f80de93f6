"""The schema registry's support for Avro, as version 1.12 of the specification defines it.

**What is a schema.** Names, unions, enums and defaults are checked as the specification defines them, and each error
names its location. A schema that no finite value can match is refused: a record that must always contain itself, or a
default that refers to itself. Types come from the schema and its references, which are parsed in their order; a
reference's own name only appears in errors. The text that is stored has the order of attributes that Avro's Java
library writes, so that all clients register the same text. `normalized` has full names and sorted attributes as well.

**What is compatible.** The rules of "Schema Resolution", with aliases of types and fields. In a union, a reader takes
the type of the very same name, or else the first that matches. An alias that makes two fields one is refused.

**Limits.** 1 MiB of text and 200 levels of nesting with all references, 10 000 named types, 300 000 steps for a
comparison. Of the logical types, only decimals are compared: a change from milliseconds to microseconds is not noticed.
Bytes count as readable as a string, which holds only if they are UTF-8.

The parser is our own: `fastavro` accepts fields and unions that are defined twice, and the time of `avro` grows with
the square of the number of fields. The tests compare our results with both.
"""

from penstock.node.schemas.avro.format import AvroFormat as AvroFormat
