"""Tests of node/listeners/kafka/admin."""
