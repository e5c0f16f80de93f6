"""Tests of cli/mirror."""
