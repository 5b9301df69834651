"""Scaling, stopping and starting a service whose update is paused, on a real node."""

import contextlib

import docker
import pytest

from swarmd import api
from tests.integration.deployments.listings import services, versions
from tests.integration.deployments.stacks import ctl
from tests.support.nodes.cluster import RealNode, wait

pytestmark = pytest.mark.timeout(300)


def test_paused_update_survives_scaling_and_is_rolled_back():
    with RealNode() as node:
        node.run()
        create = "service create -q --name web --replicas 3 -e V=1 --update-monitor 100ms host"
        script = "test $V = 1 && exec sleep 1000"
        service_id = node.ctl(*create.split(), "sh", "-c", script).stdout.strip()
        # Without the delay, the second replica is updated if the first runs before it fails.
        ctl(node, "service update -e V=2 --update-monitor 1m --update-delay 1m web", 1)
        ctl(node, "service update --update-monitor 100ms --update-delay 0s web", 1)

        assert "new replicas run the previous version" in ctl(node, "service scale web=5").stderr
        assert 4 == versions(node, service_id).count("V=1")

        path = ctl(node, "context").stdout.strip().partition("unix://")[2].strip("'")
        with contextlib.closing(docker.DockerClient(f"unix://{path}", version="1.41")) as client:
            stale = client.services.get("web")
            client.services.get("web").scale(6)
            with pytest.raises(docker.errors.APIError, match="out of sequence"):
                stale.scale(4)
        wait(lambda: versions(node, service_id).count("V=1") == 5, "the sixth replica")
        assert api.UpdateStatus.PAUSED == services(node, "web")["web"].update_status.state

        ctl(node, "service stop web")
        assert "still paused" in ctl(node, "service start web").stderr
        ctl(node, "service rollback web")
        assert ["V=1"] * 6 == versions(node, service_id)
