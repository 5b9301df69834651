"""The flags package."""
