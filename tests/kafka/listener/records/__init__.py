"""Tests of node/kafka/records."""
