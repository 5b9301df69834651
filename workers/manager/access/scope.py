"""The stack in which a deployer acts, and which names and objects belong to other stacks."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.settings import options
from swarmd.store import ReadTx
from workers.manager.access.permissions import Permissions, RefusedError, stack_of
from workers.manager.history import retained_specs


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
            return self.permissions.refuse(f"{self.action}, which has {setting}", "the admin role")
        return self.permissions.refuse(f"{self.action} with {setting}", missing)

    def can_deploy(self, stack: str) -> bool:
        return self.permissions.has(Grant.DEPLOYER, stack)

    def require_object(self, setting: str, annotations: api.Annotations) -> None:
        """Refuse an object of another stack, without revealing which one."""
        if not self.can_deploy(stack_of(annotations)):
            raise self.refuse(setting, "the deployer role for the stack that it belongs to")

    def require_name(self, setting: str, name: str) -> None:
        """Refuse a name without the stack's prefix, or with the longer prefix of another stack."""
        if not self.stack:
            return  # only a deployer of all stacks gets here
        if not name.startswith(f"{self.stack}_"):
            raise self.refuse(setting, f"a name that starts with {self.stack}_, or the admin role")
        for other in set(self._known_stacks()):
            is_closer = len(other) >= len(self.stack)
            if is_closer and name.lower().startswith(f"{other.lower()}_"):
                self.permissions.require(Grant.DEPLOYER, other, f"{self.action} with {setting}")

    def require_unclaimed(self, setting: str, uses: Callable[[api.ServiceSpec], bool]) -> None:
        """Refuse something on the nodes' disks that only the revisions of other stacks use."""
        stacks = {stack_of(spec.annotations) for spec in retained_specs(self.tx) if uses(spec)}
        if stacks and not any(map(self.can_deploy, stacks)):
            raise self.refuse(setting, "the deployer role for the stack that already uses it")

    def _known_stacks(self) -> Iterator[str]:
        tx = self.tx
        yield from (grant.stack for grant in tx.grants.find())
        for table in (tx.services, tx.networks, tx.secrets, tx.configs):
            yield from (stack_of(item.spec.annotations) for item in table.find())
