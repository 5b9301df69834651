"""Secrets and configs, and how one is asked for."""

from typing import Any, Final

from swarmd import api
from swarmd.docker_json.field_codecs import BASE64, Computed, Object, WriteOnly
from swarmd.docker_json.shared_types import ANNOTATIONS, DRIVER, META
from swarmd.docker_json.tables import Field, Location, Table, from_json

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
    Field("Driver", "", Computed(lambda _: None)),  # secrets have one; templates are for both
    _TEMPLATING,
)
SECRET: Final[Table] = (*META, Field("Spec", "spec", Object(_SECRET_SPEC, filled=True), kept=True))
CONFIG: Final[Table] = (*META, Field("Spec", "spec", Object(_CONFIG_SPEC, filled=True), kept=True))


def read_secret(given: Any, warnings: list[str]) -> api.SecretSpec:
    """What a secret is to be; raises InvalidArgumentError."""
    spec = api.SecretSpec()
    from_json(_SECRET_SPEC, spec, given, Location(warnings, "SecretSpec"))
    return spec


def read_config(given: Any, warnings: list[str]) -> api.ConfigSpec:
    """What a config is to be; raises InvalidArgumentError."""
    spec = api.ConfigSpec()
    from_json(_CONFIG_SPEC, spec, given, Location(warnings, "ConfigSpec"))
    return spec
