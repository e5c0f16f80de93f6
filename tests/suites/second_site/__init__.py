"""A site is lost under running programs, which follow a name to the second one; then the same on the way back.

`suite` has the steps of docs/second-site.md, `sites` the clusters and the name, `stats` what is asked of the commands
before a loss, and `judge` what must hold in the end. Each client has a program: `Programs.java`, `with_librdkafka` and
`with_penstock`. `events` says what they do and tell. `holder` leaves jobs unfinished, and `broken` has
deliberate bugs.

Each client runs an idempotent producer, an exactly-once program, a group and a queue. The seed decides when the site is
lost, and how: its nodes are killed, or its links are cut or silent. In half of the losses a transaction stays open.

In the end, each acknowledged record must be at its offset, unless the lost site has it and `promote --force` has
reported it as possibly missing. Each input must have its outputs, no group or queue may have skipped one, and nothing
may be written twice without a loss between. The logs are in build/suites/.
"""
