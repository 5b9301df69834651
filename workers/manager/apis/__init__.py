"""The apis package."""
