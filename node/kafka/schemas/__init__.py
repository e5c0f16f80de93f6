"""The layouts of the Kafka messages that Penstock speaks, and the programs that make `messages/` from them.

`layouts.txt` has the facts of the wire format, and `layouts.py` defines its form. `extract.py` writes it from a release
of Kafka (`make kafka-layouts`), and `generate.py` writes the code (`make proto`). A node imports none of this.
"""
