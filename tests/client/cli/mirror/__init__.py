"""Tests of client/cli/mirror."""
