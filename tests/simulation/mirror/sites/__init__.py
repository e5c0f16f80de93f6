"""Two whole clusters, a mirror between them, and programs that move from the first to the second.

Both sites have faults. The programs are idempotent producers, two instances of an exactly-once program, and a worker of
a queue. One producer keeps its id when the site changes, as Kafka's do. The first site is lost at a random moment, or
the switch is planned, and some worlds then go the way back. Each acknowledged record must be at the new site or beyond
a stated end, each input must get its output, and each job must be done, if need be by a retry of its dead letter.
"""
