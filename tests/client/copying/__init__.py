"""Tests of client/copying."""
