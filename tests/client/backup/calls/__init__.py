"""Tests of client/backup/calls."""
