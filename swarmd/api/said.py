"""The name of `swarmd.api.equality` before 0.3.0."""

from swarmd.api.equality import is_same

__all__ = ["is_same"]
