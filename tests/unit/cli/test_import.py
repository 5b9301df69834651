"""Source validation in `swarmd import`."""

import pytest
from click.testing import CliRunner

from swarmd.cli.main import main


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        ((), 2, "specify either --state-dir or --from-socket"),
        (("--state-dir=/a", "--from-socket=/b"), 2, "specify either --state-dir or --from-socket"),
        (("--state-dir=/a", "--secrets=/"), 2, "--secrets requires --from-socket"),
        (("--state-dir=/nowhere",), 1, "/nowhere is not the state directory of a SwarmKit manager"),
        (("--from-socket=/nowhere",), 1, "cannot connect to swarmd at /nowhere"),
    ],
)
def test_invalid_source_is_rejected(tmp_path, arguments, status, message):
    result = CliRunner().invoke(main, ["import", f"--into={tmp_path / 'state'}", *arguments])
    assert status == result.exit_code
    assert message in result.output
    assert not (tmp_path / "state").exists()
