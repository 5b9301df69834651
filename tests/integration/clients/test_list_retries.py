"""swarmctl retries list requests while the cluster has no leader."""

import math
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest
from click.testing import CliRunner, Result

from swarmd import api
from swarmd.api.protos.pages_pb2_grpc import PagesServicer, add_PagesServicer_to_server
from swarmd.ctl.main import main
from tests.integration.rpc.probe import SERVER_CERTIFICATES

pytestmark = pytest.mark.timeout(60)


class Leaderless(PagesServicer):
    """Fails a number of requests with UNAVAILABLE, then succeeds."""

    def __init__(self, failures: float) -> None:
        self.remaining = failures

    def ListConfigs(self, _: Any, context: grpc.ServicerContext) -> Iterator[Any]:  # noqa: N802
        if self.remaining > 0:
            self.remaining -= 1
            context.abort(grpc.StatusCode.UNAVAILABLE, "there is no quorum")
        yield api.ListConfigsResponse(configs=[api.Config(id="abc")])


@pytest.fixture
def list_configs(tmp_path: Path) -> Iterator[Callable[[float], Result]]:
    """Provide a function that runs `swarmctl config ls -q` with a number of initial failures."""
    server = grpc.server(ThreadPoolExecutor(2))
    socket = tmp_path / "s"
    credentials = grpc.ssl_server_credentials(
        [(SERVER_CERTIFICATES.key_pem, SERVER_CERTIFICATES.certificate_pem)]
    )
    server.add_secure_port(f"unix:{socket}", credentials)

    def run(failures: float) -> Result:
        add_PagesServicer_to_server(Leaderless(failures), server)
        server.start()
        return CliRunner().invoke(main, ["--socket", str(socket), "config", "ls", "-q"])

    yield run
    server.stop(None).wait()


def test_list_retries_until_leader_is_elected(list_configs: Callable[[float], Result]) -> None:
    assert "abc\n" == list_configs(3).stdout


def test_list_eventually_reports_missing_quorum(list_configs: Callable[[float], Result]) -> None:
    result = list_configs(math.inf)
    assert (1, "Error: there is no quorum\n") == (result.exit_code, result.stderr)
