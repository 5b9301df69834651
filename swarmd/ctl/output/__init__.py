"""Filtering and formatting of command output: tables, details, JSON and Go templates."""
