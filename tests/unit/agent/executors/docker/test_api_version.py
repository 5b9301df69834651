"""The API version that the agent uses with a Docker Engine."""

import pytest

from workers.agent.executors.docker.engine import choose_api_version


@pytest.mark.parametrize(
    ("oldest", "newest", "expected"),
    [
        ("1.12", "1.41", "1.41"),
        ("1.44", "1.100", "1.51"),
        ("1.60", "1.70", "1.60"),
        (None, "1.24", "1.24"),
    ],
)
def test_version_is_capped_within_the_engines_range(oldest, newest, expected):
    assert expected == choose_api_version({"MinAPIVersion": oldest, "ApiVersion": newest})
