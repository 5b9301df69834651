"""The enforcers package."""
