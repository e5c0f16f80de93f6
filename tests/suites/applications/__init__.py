"""Runs applications for Kafka, unchanged, against three nodes of which one is killed while records flow."""
