"""Tests of node/services/records."""
