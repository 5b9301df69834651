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


@pytest.mark.parametrize(
    ("section", "source", "size", "message"),
    [
        ("secrets", "file: f", 0, "secrets.a: /srv/f is empty"),
        ("configs", "file: f", 0, "configs.a: /srv/f is empty"),
        ("configs", "content: ''", 0, "configs.a: the content is empty"),
        ("secrets", "file: f", 500 * 1024, "secrets.a: /srv/f is too large"),
        ("configs", "environment: VALUE", 1000 * 1024, "the variable VALUE is too large"),
    ],
)
def test_data_that_cannot_be_stored_is_refused(section, source, size, message):
    text = f"services: {{web: {{image: host}}}}\n{section}: {{a: {{{source}}}}}"
    assert message in stack_error(text, files={"f": b"x" * size}, VALUE="x" * size)


def test_blank_line_is_a_valid_secret():
    text = FILE.replace("environment: VALUE", "file: f")
    assert b"\n" == stack(text, files={"f": b"\n"}).secrets["st_a"].data
