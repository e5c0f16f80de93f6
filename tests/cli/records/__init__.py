"""Tests of cli/records."""
