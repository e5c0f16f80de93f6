"""Tests of backup/calls."""
