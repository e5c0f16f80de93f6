"""Tests of client/backup/formats."""
