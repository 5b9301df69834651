"""Load Compose files from strings as `swarmctl stack deploy` does, using in-memory files."""

import json
from collections.abc import Mapping
from pathlib import Path, PurePath
from textwrap import dedent
from typing import Any

import jsonschema
import pytest

from docs import stack_schema
from swarmd import api
from swarmd.ctl.compose import yaml_reader
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.project import LoadContext, Project, load_documents
from swarmd.ctl.compose.stack import Stack, build_stack

SCHEMA = json.loads(stack_schema.PATH.read_text())


def schema_errors(text: str) -> list[str]:
    """Return the paths of the values in a stack file that the JSON Schema rejects."""
    value = yaml_reader.read("compose.yml", dedent(text).encode()).value
    return [error.json_path for error in jsonschema.Draft7Validator(SCHEMA).iter_errors(value)]


def make_context(files: Mapping[str, bytes] | None = None, **environment: str) -> LoadContext:
    """Return a context rooted at /srv with the specified files and environment."""
    contents = {Path("/srv", name): data for name, data in (files or {}).items()}

    def read(path: Path) -> bytes:
        if path not in contents:
            raise FileNotFoundError(2, "No such file or directory")
        return contents[path]

    return LoadContext(PurePath("/srv"), environment, read)


def load(files, context: LoadContext, *, interpolate: bool = True) -> Project:
    """Load a project from `(name, contents)` pairs."""
    sources = tuple(yaml_reader.read(name, data) for name, data in files)
    return load_documents(sources, context, interpolate=interpolate)


def project(*texts: str, files: Mapping[str, bytes] | None = None, **environment: str) -> Project:
    sources = [(f"{n}.yml", dedent(text).encode()) for n, text in enumerate(texts)]
    return load(sources, make_context(files, **environment))


def stack(*texts: str, files: Mapping[str, bytes] | None = None, **environment: str) -> Stack:
    """Load the files as a stack named `st`, and check that valid files pass the JSON Schema."""
    loaded = project(*texts, files=files, **environment)
    result = build_stack("st", loaded, make_context(files, **environment))
    assert not any(map(schema_errors, texts)), "the JSON Schema rejects a valid file"
    return result


def service(text: str, top_level: str = "", **kwargs: Any) -> api.ServiceSpec:
    """Return the spec of a service `web` defined by `text`. `top_level` adds other sections."""
    lines = "".join(f"    {line}\n" for line in ["image: host", *dedent(text).splitlines()])
    return stack(f"services:\n  web:\n{lines}{dedent(top_level)}", **kwargs).services["st_web"]


def stack_error(*texts: str, files: Mapping[str, bytes] | None = None, **environment: str) -> str:
    """Return the error message for invalid Compose files."""
    with pytest.raises(ComposeError) as caught:
        stack(*texts, files=files, **environment)
    return str(caught.value)


def service_error(text: str, top_level: str = "") -> str:
    with pytest.raises(ComposeError) as caught:
        service(text, top_level)
    return str(caught.value).removeprefix("0.yml:")
