"""A site is lost under running programs, which follow a name to the second one; then the same on the way back.

`suite` has the steps of docs/second-site.md, `sites` the clusters and the name, `figures` what is asked of the commands
before a loss, and `judge` what must hold in the end. Each client has a program: `Programs.java`, `with_librdkafka` and
`with_penstock`. `events` says what they do and tell. `holder` leaves jobs unfinished, and `broken` has
deliberate bugs.
"""
