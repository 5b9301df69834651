"""The engine_api package."""
