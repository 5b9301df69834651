import pytest

from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.ctl.commands.stack import releases


@pytest.mark.parametrize(("gap", "is_kept"), [(1, True), (3600, False)])
def test_only_a_recent_failure_protects_the_running_deployment(gap, is_kept):
    failed = Deployment(state=Deployment.ROLLED_BACK, cause="web failed", since={"seconds": 100})
    active = Deployment(meta={"created_at": {"seconds": 100 + gap}})
    assert is_kept == releases._has_overtaken([failed, active])
