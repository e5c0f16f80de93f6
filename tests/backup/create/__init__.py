"""Tests of backup/create."""
