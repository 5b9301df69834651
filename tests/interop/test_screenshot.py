"""The command that regenerates the screenshot of the dashboard."""

import struct

import pytest
from click.testing import CliRunner

from docs import screenshot
from tests.support.paths import ROOT

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(bool(reason := screenshot.missing_requirement()), reason=reason),
    pytest.mark.timeout(600),
]


def test_screenshot_is_taken_from_the_example(tmp_path):
    def width(path):
        return struct.unpack_from(">I", path.read_bytes(), 16)[0]

    file = tmp_path / "dashboard.png"
    result = CliRunner().invoke(screenshot.main, [str(file)], catch_exceptions=False)
    assert 0 == result.exit_code, result.output
    assert width(ROOT / "docs/server/dashboard.png") == width(file)
