"""Tests of node/kafka/admin."""
