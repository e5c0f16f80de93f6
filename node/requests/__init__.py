"""The steps of a request that both protocols share: finding its partition, checking its records, looking up offsets.

The gRPC services and Kafka's listener are built on this, and nothing here knows either of them.
"""
