"""One seeded churn of Java's and librdkafka's consumers, played against Kafka and against Penstock at the same time.

`plan` makes the steps of a seed, `playing` has real members take them, and `judge` compares the two histories.
`make suites SUITES=churn` plays the default seed; `python -m tests.suites.churn --help` has the options.
"""
