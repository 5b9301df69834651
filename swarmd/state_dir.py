"""The location of `StateDir` before 0.3.0. The public `swarmd.node.foreign` takes an instance."""

from swarmd.state.state_dir import StateDir

__all__ = ["StateDir"]
