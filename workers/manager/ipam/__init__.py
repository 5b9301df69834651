"""The ipam package."""
