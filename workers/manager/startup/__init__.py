"""The startup package."""
