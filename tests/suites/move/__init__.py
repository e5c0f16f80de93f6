"""The suite kafka-move: a Kafka cluster in use moves into Penstock by the manual, and back by MirrorMaker 2.

It runs `penstock mirror` as a program, and judges with confluent-kafka alone. It imports nothing of the mirror.
"""
