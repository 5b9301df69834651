"""The overlay package."""
