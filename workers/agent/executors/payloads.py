"""Produce the contents of a task's secrets and configs, expanding those that are templates.

A template can read the task's environment with {{env "A"}}, and the raw data of its other secrets
and configs by file name with {{secret "b"}} and {{config "c"}}.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules import templates
from swarmd.rules.runtime import secret_env
from swarmd.rules.settings import options
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import MissingPayloadError, RejectedError

_LANGUAGE: Final = "golang"


class Payloads:
    """The payloads of one task. `spec` is its container spec after template expansion."""

    def __init__(
        self,
        task: api.Task,
        spec: api.ContainerSpec,
        node: api.Node,
        dependencies: Dependencies,
    ) -> None:
        self._spec = spec
        self._options = options.of_task(task)
        self._secrets = dependencies.secrets
        self._configs = dependencies.configs
        self._context = templates.context(task, node)

    def secret(self, secret_id: str) -> bytes:
        """Return a secret's contents, or raise RejectedError."""
        if secret_id not in self._secrets:
            raise MissingPayloadError(f"secrets: {secret_id} is not assigned to this node")
        spec = self._secrets[secret_id].spec
        return self._render(f"secrets: {spec.annotations.name}", spec)

    def config(self, config_id: str) -> bytes:
        """Return a config's contents, or raise RejectedError."""
        if config_id not in self._configs:
            raise MissingPayloadError(f"configs: {config_id} is not assigned to this node")
        spec = self._configs[config_id].spec
        return self._render(f"configs: {spec.annotations.name}", spec)

    def variables(self) -> dict[str, str]:
        """Return the variables that come from secrets, or raise RejectedError."""
        try:
            return secret_env.resolve(
                self._options, self._spec, lambda reference: self.secret(reference.secret_id)
            )
        except InvalidArgumentError as error:
            raise RejectedError(str(error)) from error

    def _render(self, label: str, spec: api.SecretSpec | api.ConfigSpec) -> bytes:
        if not spec.HasField("templating"):
            return spec.data
        if spec.templating.name != _LANGUAGE:
            raise RejectedError(f"{label}: unknown template driver {spec.templating.name!r}")
        functions = {"env": self._env, "secret": self._raw_secret, "config": self._raw_config}
        text = spec.data.decode(errors="surrogateescape")
        try:
            rendered = templates.expand(text, self._context, functions)
        except templates.TemplateError as error:
            # Omit the original message, which could contain part of the secret.
            raise RejectedError(f"{label}: template expansion failed") from error
        return rendered.encode(errors="surrogateescape")

    def _env(self, name: str) -> str:
        for entry in self._spec.env:
            key, equals, value = entry.partition("=")
            if equals and key == name:
                return value
        return ""

    def _raw_secret(self, file: str) -> str:
        ids = [ref.secret_id for ref in self._spec.secrets if ref.file.name == file]
        return _decode_first(
            "secret",
            file,
            [self._secrets[key].spec.data for key in _filter_assigned(ids, self._secrets)],
        )

    def _raw_config(self, file: str) -> str:
        ids = [ref.config_id for ref in self._spec.configs if ref.file.name == file]
        return _decode_first(
            "config",
            file,
            [self._configs[key].spec.data for key in _filter_assigned(ids, self._configs)],
        )


def _filter_assigned(ids: Iterable[str], objects: Mapping[str, object]) -> list[str]:
    return [key for key in ids if key in objects]


def _decode_first(kind: str, file: str, payloads: list[bytes]) -> str:
    if not payloads:
        raise templates.TemplateError(f"{kind} target {file} not found")
    return payloads[0].decode(errors="surrogateescape")
