"""The manager's gRPC servicers, some of which also run as leader components."""

import os
from collections.abc import Callable, Sequence
from functools import partial
from random import Random

from swarmd.common.clock import Clock
from swarmd.rules.runtime import exec_requests
from swarmd.security.identity import UnixAccount
from swarmd.store import Store
from workers.manager.common.cluster_settings import SettingsApi
from workers.manager.control.access.permissions import Permissions
from workers.manager.control.access.server import AccessApi
from workers.manager.control.access.supplies import Supplies
from workers.manager.control.pages import PagesServicer
from workers.manager.control.releases import ReleasesApi
from workers.manager.control.server import ControlServicer
from workers.manager.deployments.runner import DeploymentRunner
from workers.manager.deployments.server import DeploymentsApi
from workers.manager.dispatcher.server import Dispatcher
from workers.manager.dispatcher.serving_clock import drain_pending_calls
from workers.manager.features.artifacts.peers import Peers
from workers.manager.features.artifacts.retention import RetentionApi
from workers.manager.features.artifacts.server import ArtifactsApi
from workers.manager.features.artifacts.uploads import Uploads
from workers.manager.features.attachments import Attachments
from workers.manager.features.backup import BackupApi
from workers.manager.features.data.node_client import NodeClient
from workers.manager.features.data.server import DataApi
from workers.manager.features.discovery.server import DiscoveryApi
from workers.manager.features.exec import access
from workers.manager.features.exec.one_off_tasks import OneOffTasks
from workers.manager.features.maintenance.server import MaintenanceApi
from workers.manager.features.proxy.server import ProxyApi
from workers.manager.membership.ca.external import (
    LoadCertificates,
    cross_sign,
    external_ca,
    probe_endpoints,
)
from workers.manager.membership.ca.server import CAServer
from workers.manager.membership.ca.signer import Signer
from workers.manager.membership.leadership import Component
from workers.manager.membership.manager_status import ManagerStatus
from workers.manager.membership.startup.locked import UnlockedServicer
from workers.manager.orchestrators.replica_restarts.server import GovernorApi
from workers.manager.relays.log_broker.server import LogBroker
from workers.manager.relays.node_calls.server import NodeCallRelay
from workers.manager.relays.watch import WatchServicer
from workers.manager.reports.alerts.server import AlertsApi
from workers.manager.reports.condition.server import ConditionApi
from workers.manager.reports.journal.server import JournalApi
from workers.manager.reports.programs.server import ProgramsApi
from workers.manager.reports.states import StatesApi
from workers.manager.scheduler.explain_api import ExplainApi


class Servicers:
    """The servicers shared by all listeners, which differ only in how they authorize callers."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rng: Random,
        node_id: str,
        load_certificates: LoadCertificates,
        *,
        address: Callable[[], str],
        wildcard_port: int,
        why_single_manager: Callable[[], str],
        uploads: Uploads,
        supplies: Supplies,
    ) -> None:
        self.signer = signer = Signer(
            store, clock, rng, partial(external_ca, load_certificates=load_certificates)
        )
        self.dispatcher = Dispatcher(
            store, clock, rng, node_id, wildcard_port=wildcard_port, drain_calls=drain_pending_calls
        )
        self.status = ManagerStatus(
            store,
            node_id,
            load_certificates,
            clock,
            address=address,
            why_single_manager=why_single_manager,
        )
        self.discovery = DiscoveryApi(store, clock)
        probe = partial(probe_endpoints, load_certificates=load_certificates)
        control = ControlServicer(
            store,
            clock,
            rng,
            self.status,
            probe=probe,
            cross_sign=partial(cross_sign, load_certificates=load_certificates),
        )
        alerts = AlertsApi(store, clock, rng)
        one_off_tasks = OneOffTasks(store, clock, rng)
        log_broker = LogBroker(store, clock, rng)
        peers = Peers(store, node_id, load_certificates)
        self.artifacts = artifacts = ArtifactsApi(uploads, peers, store, clock, rng)
        guards = {exec_requests.OPERATION: partial(access.admit, store)}
        relay = NodeCallRelay(store, clock, rng, guards, partial(_is_admin, store))
        data = DataApi(store, NodeClient(relay), clock, rng)
        proxy = ProxyApi(store, clock, rng)
        self.all: Sequence[object] = (
            control,
            PagesServicer(control),
            ReleasesApi(store, clock, rng),
            DeploymentsApi(store, clock, rng, relay, os.stat),
            WatchServicer(store),
            CAServer(store, signer, rng, self.status.why_single_manager),
            self.dispatcher,
            self.dispatcher.node_loss,
            self.discovery,
            UnlockedServicer(),
            log_broker,
            relay,
            data,
            proxy,
            one_off_tasks,
            Attachments(store, clock, rng),
            artifacts,
            RetentionApi(store),
            BackupApi(store, clock),
            SettingsApi(store),
            AccessApi(store, rng, supplies),
            alerts,
            ConditionApi(
                store,
                clock,
                self.dispatcher.vitals,
                lambda: self.status.lags,
                lambda: artifacts.survey.at_risk,
            ),
            GovernorApi(store, clock),
            MaintenanceApi(store, clock, rng),
            JournalApi(store),
            ExplainApi(store),
            StatesApi(store, clock),
            ProgramsApi(store, clock, log_broker.SubscribeLogs, relay),
        )
        self.leader_components: Sequence[Component] = (
            self.status,
            signer,
            self.dispatcher,
            artifacts.survey,
            one_off_tasks,
            alerts,
            data.mover,
            proxy,
            DeploymentRunner(store, clock, rng, control.remove_object, log_broker.SubscribeLogs),
        )


def _is_admin(store: Store, account: UnixAccount) -> bool:
    return Permissions(account, store.view().grants.find()).is_admin
