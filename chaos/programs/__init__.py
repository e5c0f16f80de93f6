"""Test programs with Kafka's clients in Java and Go, for the chaos scenarios `clients` and `quick-clients`.

A program gets its plan as its last argument, a JSON object: `MemberPlan` or `SenderPlan` of penstock.chaos.member.plan.
It reads orders from its standard input and reports what it does on its standard output, both as lines of JSON: see
penstock.chaos.member.program and penstock.chaos.member.voice. It writes each line before it goes on, and ends at once
when its input ends. `clock_zero` is CLOCK_MONOTONIC, in seconds, when the history began.

A program that sends gets an order for each record, `{"order": "send", "value": …, "topic": …, "partition": …}`. When it
knows the outcome, it reports `{"sent": value, "offset": …}`, or the same with `error` and `message`. Its first
line is `{"ready": true}`, when it has made its producer.
"""
