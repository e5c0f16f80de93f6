"""Tests of node/listeners/kafka/records."""
