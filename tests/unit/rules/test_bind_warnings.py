"""Warnings about bind addresses that cannot be enforced for a host process."""

from swarmd import api
from swarmd.rules import labels
from swarmd.rules.settings import service_warnings


def spec(protocol: str) -> api.ServiceSpec:
    return api.ServiceSpec(
        annotations={"labels": {labels.LISTEN: f"80/{protocol}=127.0.0.1"}},
        task={"container": {"image": "host"}},
        endpoint={"ports": [{"protocol": protocol.upper(), "published_port": 80}]},
    )


def test_sctp_is_not_filtered():
    assert not service_warnings.of_spec(spec("udp"))
    assert "only TCP and UDP" in service_warnings.of_spec(spec("sctp"))[0]
