"""The manual, and the generator for its reference pages."""
