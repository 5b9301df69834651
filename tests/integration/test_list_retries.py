"""A list that is asked for while the managers have no leader."""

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
    """So many questions are refused, the next is answered."""

    def __init__(self, refusals: float) -> None:
        self.left = refusals

    def ListConfigs(self, _: Any, context: grpc.ServicerContext) -> Iterator[Any]:  # noqa: N802
        if self.left > 0:
            self.left -= 1
            context.abort(grpc.StatusCode.UNAVAILABLE, "there is no quorum")
        yield api.ListConfigsResponse(configs=[api.Config(id="abc")])


@pytest.fixture
def listed(tmp_path: Path) -> Iterator[Callable[[float], Result]]:
    """What `swarmctl config ls -q` says at a manager that refuses so often."""
    server = grpc.server(ThreadPoolExecutor(2))
    socket = tmp_path / "s"
    proof = grpc.ssl_server_credentials(
        [(SERVER_CERTIFICATES.key_pem, SERVER_CERTIFICATES.certificate_pem)]
    )
    server.add_secure_port(f"unix:{socket}", proof)

    def ask(refusals: float) -> Result:
        add_PagesServicer_to_server(Leaderless(refusals), server)
        server.start()
        return CliRunner().invoke(main, ["--socket", str(socket), "config", "ls", "-q"])

    yield ask
    server.stop(None).wait()


def test_it_waits_for_the_next_leader(listed: Callable[[float], Result]) -> None:
    assert "abc\n" == listed(3).stdout


def test_it_says_after_a_while_that_there_is_none(listed: Callable[[float], Result]) -> None:
    done = listed(math.inf)
    assert (1, "Error: there is no quorum\n") == (done.exit_code, done.stderr)
