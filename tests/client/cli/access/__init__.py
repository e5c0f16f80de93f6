"""Tests of cli/access."""
