"""Secrets that come from variables, and variables that come from secrets."""

import pytest

from tests.support.objects.compose import stack, stack_error

FILE = """
services: {web: {image: host, x-swarmd: {secret_env: {A: a, B: a}, secret_env_file: a}}}
secrets: {a: {environment: VALUE}, b: {external: true}}
"""


def test_override_file_merges_variables():
    override = "services: {web: {x-swarmd: {secret_env: {B: b}}}}"
    result = stack(FILE, override, VALUE="C=1")
    spec = result.services["st_web"]
    assert "A=st_a,B=b" == spec.annotations.labels["swarmd.secret-env"]
    assert ["b", "st_a"] == [reference.secret_name for reference in spec.task.container.secrets]
    assert b"C=1" == result.secrets["st_a"].data


@pytest.mark.parametrize(
    ("text", "environment", "message"),
    [
        (FILE, {}, "secrets.a.environment: the variable VALUE is not set"),
        (FILE, {"VALUE": ""}, "the variable VALUE is empty"),
        (FILE, {"VALUE": "A=1\nhushed!"}, "services.web: secret st_a, line 2: expected"),
        (FILE.replace("VALUE", "$VALUE"), {"VALUE": "hush:"}, "must be the name of a variable"),
        (FILE.replace("VALUE", "$VALUE"), {"VALUE": "hushed"}, "${VALUE} is not set"),
        (FILE.replace("VALUE", "V, file: f"), {}, "both a file and an environment variable"),
        (FILE.replace("B: a", "B: c"), {}, "x-swarmd.secret_env: secret c is not defined"),
        (FILE.replace("B: a", "B: null"), {}, "must map variables to the names of secrets"),
    ],
)
def test_errors(text, environment, message):
    error = stack_error(text, **environment)
    assert message in error
    assert "hush" not in error
