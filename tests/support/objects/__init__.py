"""Builders of API objects and stack files."""
