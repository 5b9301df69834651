"""The stack in which a deployer acts, and which names and objects belong to other stacks."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.rules.grants import WILDCARD
from swarmd.rules.releases.payload_versions import base_name
from swarmd.rules.settings import options
from swarmd.rules.settings.options import InvalidOptionError, Option
from swarmd.store import ReadTx
from workers.manager.common.history import retained_specs
from workers.manager.control.access.permissions import Permissions, RefusedError, stack_of


@dataclass(frozen=True, slots=True)
class Scope:
    """The context of one check."""

    tx: ReadTx
    permissions: Permissions
    stack: str
    action: str
    """Completes the sentence "USER cannot …"."""
    service: api.ServiceSpec = field(default_factory=api.ServiceSpec)
    """The spec that is checked, if it is a service's."""
    stored: api.ServiceSpec = field(default_factory=api.ServiceSpec)
    """The spec that it replaces. Its name, ports, artifact and dependencies may be kept."""
    is_running: bool = False
    """Whether tasks already have the spec."""

    @property
    def grants(self) -> list[Grant]:
        return self.permissions.grants_for(Grant.DEPLOYER, self.stack)

    @property
    def options(self) -> options.ServiceOptions:
        return options.of_service(self.service)

    def refuse(self, setting: str, missing: str = "the admin role") -> RefusedError:
        if self.is_running:  # advice on how to change the spec does not apply
            return self.permissions.refuse(self.action, "the admin role", f", which has {setting}")
        return self.permissions.refuse(self.action, missing, f" with {setting}")

    def parse(self, option: Option, text: str) -> Any:
        """Return the value of an option's label, even if another label overrides it."""
        try:
            return option.parse(text)
        except InvalidOptionError as error:
            raise self.refuse(f"an invalid {option.flag}", f"a valid value ({error})") from error

    def can_deploy(self, stack: str) -> bool:
        return self.permissions.has(Grant.DEPLOYER, stack)

    def require_object(self, setting: str, annotations: api.Annotations, other: str = "") -> None:
        """Refuse an object of another stack, without revealing which one."""
        stack = stack_of(annotations)
        if not self.can_deploy(stack):
            owner = "the whole cluster, because it belongs to no stack"
            if stack:
                owner = "the stack that it belongs to"
            raise self.refuse(setting, f"{other}the deployer role for {owner}")

    def require_usable(self, setting: str, obj: Any) -> None:
        """Refuse a network, secret or config that is neither the deployer's nor shared with it."""
        if not is_shared(obj, self.grants):
            flag = f"--{type(obj).__name__.lower()}"
            other = f"a grant that lists it in {flag}, or "
            self.require_object(setting, obj.spec.annotations, other)

    def require_name(self, setting: str, name: str) -> None:
        """Refuse a name without the stack's prefix, or with the longer prefix of another stack."""
        if not self.stack:
            return  # only a deployer of all stacks gets here
        if not name.startswith(f"{self.stack}_"):
            raise self.refuse(setting, f"a name that starts with {self.stack}_, or the admin role")
        for other in sorted({_expand(known, name) for known in self._known_stacks()}):
            is_closer = len(other) >= len(self.stack)
            if is_closer and name.lower().startswith(f"{other.lower()}_"):
                self.permissions.require(Grant.DEPLOYER, other, f"{self.action} with {setting}")

    def require_unclaimed(
        self, setting: str, uses: Callable[[api.ServiceSpec], bool], other: str = ""
    ) -> None:
        """Refuse something on the nodes' disks that only the revisions of other stacks use."""
        stacks = {stack_of(spec.annotations) for spec in retained_specs(self.tx) if uses(spec)}
        if stacks and not any(map(self.can_deploy, stacks)):
            raise self.refuse(
                setting, f"{other}the deployer role for the stack that already uses it"
            )

    def _known_stacks(self) -> Iterator[str]:
        tx = self.tx
        yield from (grant.stack for grant in tx.grants.find())
        for table in (tx.services, tx.networks, tx.secrets, tx.configs):
            yield from (stack_of(item.spec.annotations) for item in table.find())


def is_shared(obj: Any, grants: Iterable[Grant]) -> bool:
    """Return whether one of the grants names this network, secret or config."""
    if isinstance(obj, api.Network):
        return any(obj.spec.annotations.name in grant.limits.networks for grant in grants)
    kind = "secrets" if isinstance(obj, api.Secret) else "configs"
    return any(base_name(obj) in getattr(grant.limits, kind) for grant in grants)


def _expand(stack: str, name: str) -> str:
    """Replace a prefix with the shortest of its stacks that an object's name could belong to."""
    if not stack.endswith(WILDCARD):
        return stack
    prefix = stack.removesuffix(WILDCARD)
    return prefix + name[len(prefix) :].partition("_")[0]
