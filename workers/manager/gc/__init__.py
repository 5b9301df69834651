"""The gc package."""
