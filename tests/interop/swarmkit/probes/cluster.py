"""A client for the manager under test."""

import contextlib
import threading
import time
import uuid

import grpc

from tests.interop.swarmkit import wirekit as wk
from tests.interop.swarmkit.probes.responses import (
    PACKAGE,
    WaitTimeoutError,
    key_pem,
    msg,
    new_csr,
    new_key,
    wait,
)

MAX_MESSAGE_BYTES = 64 << 20


class Cluster:
    """Connections to a manager's control socket and remote port, with helpers for probes."""

    def __init__(self, control, remote):
        self.control_target, self.remote = control, remote
        creds, options = wk.credentials(control)
        size = [
            ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
            ("grpc.max_send_message_length", MAX_MESSAGE_BYTES),
        ]
        self.local = grpc.secure_channel(control, creds, options=options + size)
        self.api = wk.stub(self.local, PACKAGE + "Control")
        self.watch = wk.stub(self.local, PACKAGE + "Watch")
        creds, options = wk.credentials(remote)
        self.anonymous = grpc.secure_channel(remote, creds, options=options + size)
        self.ca = wk.stub(self.anonymous, PACKAGE + "CA")
        self.node_ca = wk.stub(self.anonymous, PACKAGE + "NodeCA")
        self.root_pem = self.ca.GetRootCACertificate(
            msg("GetRootCACertificateRequest"), timeout=10
        ).certificate
        self.drained = []
        self.worker = self.manager = None  # (key pem, chain pem, id), set by prepare()
        self.lock = threading.Lock()

    def prepare(self):
        """Drain existing nodes so that only simulated agents get tasks."""
        for node in self.api.ListNodes(msg("ListNodesRequest"), timeout=10).nodes:
            if node.spec.availability != 2:
                self.drained.append((node.id, node.spec.availability))
                self.set_availability(node.id, "DRAIN")
        self.worker = self.enroll("worker")

    def restore(self):
        for node_id, before in self.drained:
            with contextlib.suppress(grpc.RpcError):
                self.set_availability(node_id, before)
        with contextlib.suppress(grpc.RpcError):
            self.drop_node(self.worker[2])

    def name(self, stem="s"):
        return f"{stem}-x{uuid.uuid4().hex[:6]}"

    def cluster(self):
        (cluster,) = self.api.ListClusters(msg("ListClustersRequest"), timeout=10).clusters
        return cluster

    def token(self, role="worker"):
        return getattr(self.cluster().root_ca.join_tokens, role)

    def update_cluster(self, change, **rotation):
        """Apply `change` to the cluster spec, retrying on version conflicts."""
        for _ in range(10):
            cluster = self.cluster()
            if change:
                change(cluster.spec)
            request = msg(
                "UpdateClusterRequest",
                cluster_id=cluster.id,
                cluster_version=cluster.meta.version,
                spec=cluster.spec,
                rotation=rotation,
            )
            try:
                return self.api.UpdateCluster(request, timeout=10).cluster
            except grpc.RpcError as error:
                if "out of sequence" not in (error.details() or ""):
                    raise
        raise WaitTimeoutError("cluster update")

    # nodes

    def node(self, node_id):
        return self.api.GetNode(msg("GetNodeRequest", node_id=node_id), timeout=10).node

    def update_node(self, node_id, change):
        for _ in range(20):
            node = self.node(node_id)
            change(node.spec)
            try:
                return self.api.UpdateNode(
                    msg(
                        "UpdateNodeRequest",
                        node_id=node_id,
                        node_version=node.meta.version,
                        spec=node.spec,
                    ),
                    timeout=10,
                ).node
            except grpc.RpcError as error:
                if "out of sequence" not in (error.details() or ""):
                    raise
                time.sleep(0.05)
        raise WaitTimeoutError("node update")

    def set_availability(self, node_id, value):
        if isinstance(value, str):
            value = wk.enum(PACKAGE + "NodeSpec.Availability").Value(value)
        self.update_node(node_id, lambda spec: setattr(spec, "availability", value))

    def label_node(self, node_id, **labels):
        self.update_node(node_id, lambda spec: spec.annotations.labels.update(labels))

    def drop_node(self, node_id):
        self.api.RemoveNode(msg("RemoveNodeRequest", node_id=node_id, force=True), timeout=10)

    def enroll(self, role="worker", token=None):
        """Join like a SwarmKit node, and return (key PEM, certificate chain PEM, node ID)."""
        key = new_key()
        request = msg(
            "IssueNodeCertificateRequest", csr=new_csr(key), token=token or self.token(role)
        )
        node_id = self.node_ca.IssueNodeCertificate(request, timeout=10).node_id
        status = self.node_ca.NodeCertificateStatus(
            msg("NodeCertificateStatusRequest", node_id=node_id), timeout=20
        )
        return key_pem(key), status.certificate.certificate, node_id

    def channel(self, identity=None):
        """Open a channel to the remote port with a node's certificate."""
        key, chain = identity[:2] if identity else (None, None)
        return grpc.secure_channel(
            self.remote,
            grpc.ssl_channel_credentials(self.root_pem, key, chain),
            options=[
                ("grpc.ssl_target_name_override", wk.MANAGER_NAME),
                ("grpc.use_local_subchannel_pool", 1),
                ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
            ],
        )

    # services and tasks

    def spec(
        self,
        name=None,
        pool=None,
        replicas=1,
        image="img:1",
        mode=None,
        container=None,
        task=None,
        **rest,
    ):
        """Build a ServiceSpec. `pool` constrains it to the agents in that pool."""
        task = dict(task or {})
        if pool:
            placement = dict(task.get("placement", {}))
            placement["constraints"] = [
                f"engine.labels.pool=={pool}",
                *placement.get("constraints", []),
            ]
            task["placement"] = placement
        if "generic" not in task and "attachment" not in task:
            task["container"] = {"image": image, **(container or {})}
        options = mode or {"replicated": {"replicas": replicas}}
        labels = rest.pop("labels", {})
        return msg(
            "ServiceSpec",
            annotations={"name": self.name() if name is None else name, "labels": labels},
            task=task,
            **options,
            **rest,
        )

    def create(self, spec=None, **options):
        spec = spec or self.spec(**options)
        return self.api.CreateService(msg("CreateServiceRequest", spec=spec), timeout=10).service

    def service(self, service_id):
        return self.api.GetService(
            msg("GetServiceRequest", service_id=service_id), timeout=10
        ).service

    def update(self, service_id, change=None, rollback="NONE"):
        """Apply `change` to a service spec, retrying on version conflicts."""
        for _ in range(20):
            service = self.service(service_id)
            if change:
                change(service.spec)
            request = msg(
                "UpdateServiceRequest",
                service_id=service_id,
                service_version=service.meta.version,
                spec=service.spec,
                rollback=rollback,
            )
            try:
                return self.api.UpdateService(request, timeout=10).service
            except grpc.RpcError as error:
                if "out of sequence" not in (error.details() or ""):
                    raise
                time.sleep(0.05)
        raise WaitTimeoutError("service update")

    def scale(self, service_id, count):
        self.update(service_id, lambda spec: setattr(spec.replicated, "replicas", count))

    def remove(self, *service_ids):
        for service_id in service_ids:
            with contextlib.suppress(grpc.RpcError):
                self.api.RemoveService(
                    msg("RemoveServiceRequest", service_id=service_id), timeout=10
                )

    def tasks(self, service_id, **filters):
        request = msg("ListTasksRequest", filters={"service_ids": [service_id], **filters})
        return list(self.api.ListTasks(request, timeout=10).tasks)

    def live(self, service_id):
        """Return the service's tasks that should be running."""
        return [t for t in self.tasks(service_id) if t.desired_state <= 512]

    def wait_running(self, service_id, count, timeout=20, image=None):
        """Wait until exactly `count` tasks should be running and all of them are."""

        def check():
            live = self.live(service_id)
            running = [
                t
                for t in live
                if t.status.state == 512 and (not image or t.spec.container.image == image)
            ]
            return len(running) == len(live) == count and (running or True)

        return wait(check, timeout, what=f"{count} running tasks")

    @contextlib.contextmanager
    def temporary_service(self, spec=None, **options):
        """Create a service and remove it at the end of the block."""
        service = self.create(spec, **options)
        try:
            yield service
        finally:
            self.remove(service.id)

    def secret(self, name=None, data=b"x", **rest):
        spec = {
            "annotations": {
                "name": self.name("sec") if name is None else name,
                **rest.pop("annotations", {}),
            },
            "data": data,
            **rest,
        }
        return self.api.CreateSecret(msg("CreateSecretRequest", spec=spec), timeout=10).secret

    def config(self, name=None, data=b"x", **rest):
        spec = {
            "annotations": {
                "name": self.name("cfg") if name is None else name,
                **rest.pop("annotations", {}),
            },
            "data": data,
            **rest,
        }
        return self.api.CreateConfig(msg("CreateConfigRequest", spec=spec), timeout=10).config
