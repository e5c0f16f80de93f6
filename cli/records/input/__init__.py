"""The input of `penstock produce`: turns bytes in the common formats into entries, the records to publish.

`text` decompresses and finds the encoding; `by_line`, `csv_rows` and `json_objects` find the entries. They are
iterators without IO: only `source` reads files and standard input. Everything is read as a stream, so memory does not
grow with the input.
"""
