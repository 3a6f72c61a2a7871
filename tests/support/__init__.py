"""Fixtures and helpers for the tests that pytest runs."""
