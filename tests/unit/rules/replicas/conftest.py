from tests.unit.manager.deployments.conftest import plane

__all__ = ["plane"]
