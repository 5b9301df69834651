"""The pytest plugins that tests/conftest.py registers."""
