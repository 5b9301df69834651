"""Conversion of secrets and configs."""

from typing import Any, Final

from swarmd import api
from swarmd.features.docker_json.field_codecs import BASE64, Computed, Object, WriteOnly
from swarmd.features.docker_json.shared_types import ANNOTATIONS, DRIVER, META
from swarmd.features.docker_json.tables import Field, Location, Table, from_json

_TEMPLATING: Final = Field("Templating", "templating", Object(DRIVER))
_SECRET_SPEC: Final[Table] = (
    *ANNOTATIONS,
    Field("Data", "data", WriteOnly(BASE64)),
    Field("Driver", "driver", Object(DRIVER)),
    _TEMPLATING,
)
_CONFIG_SPEC: Final[Table] = (
    *ANNOTATIONS,
    Field("Data", "data", BASE64),
    Field("Driver", "", Computed(lambda _: None)),  # lets templates for secrets work here too
    _TEMPLATING,
)
SECRET: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SECRET_SPEC, expand=True), always=True),
)
CONFIG: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_CONFIG_SPEC, expand=True), always=True),
)


def read_secret(data: Any, warnings: list[str]) -> api.SecretSpec:
    """Parse a secret spec. Raises InvalidArgumentError."""
    spec = api.SecretSpec()
    from_json(_SECRET_SPEC, spec, data, Location(warnings, "SecretSpec"))
    return spec


def read_config(data: Any, warnings: list[str]) -> api.ConfigSpec:
    """Parse a config spec. Raises InvalidArgumentError."""
    spec = api.ConfigSpec()
    from_json(_CONFIG_SPEC, spec, data, Location(warnings, "ConfigSpec"))
    return spec
