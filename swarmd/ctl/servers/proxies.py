"""Check that the HTTPS proxy of a new or restarted node accepts requests."""

from swarmd.api.protos.proxy_pb2 import GetProxyRequest
from swarmd.ctl.client.connection import Control


async def read_errors(control: Control) -> dict[str, str]:
    """Map the hostname of each node that has a proxy to why it is down, or to "" if it runs."""
    response = await control.proxy.GetProxy(GetProxyRequest())
    return {
        state.hostname: state.error or ("" if state.version else "see `swarmd logs` there")
        for state in response.nodes
    }
