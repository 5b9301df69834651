"""A simulated agent that enrolls with a real CSR, keeps a session and reports task states."""

import contextlib
import queue
import threading
import time

import grpc

from tests.interop.swarmkit import wirekit as wk
from tests.interop.swarmkit.probes.responses import PACKAGE, TaskState, error_result, msg, wait

RUN = ((0, "RUNNING"),)
FAIL = ((0, "RUNNING"), (0.05, "FAILED"))
COMPLETE = ((0, "RUNNING"), (0.05, "COMPLETE"))
REJECT = ((0, "REJECTED"),)
HOLD = ()


class Agent:
    """A simulated node. Services select it through the engine label "pool".

    `plan(task)` returns the (delay, state) steps to report. By default, tasks report RUNNING.
    """

    def __init__(
        self,
        cluster,
        pool="none",
        *,
        hostname=None,
        plan=None,
        cpus=8,
        memory=16 << 30,
        generic=(),
        labels=None,
        platform=("linux", "x86_64"),
        identity=None,
        stops=True,
    ):
        self.cluster, self.pool = cluster, pool
        self.plan = plan or (lambda task: RUN)
        self.stops = stops  # reports SHUTDOWN when asked to stop
        self.identity = identity or cluster.enroll("worker")
        self.id = self.identity[2]
        self.hostname = hostname or "h-" + self.id[:6]
        self.description = msg(
            "NodeDescription",
            hostname=self.hostname,
            platform={"os": platform[0], "architecture": platform[1]},
            resources={
                "nano_cpus": int(cpus * 1e9),
                "memory_bytes": memory,
                "generic": list(generic),
            },
            engine={"engine_version": "1", "labels": {"pool": pool, **(labels or {})}},
        )
        self.channel = None
        self.alive = False
        self.messages = []  # every AssignmentsMessage
        self.tasks = {}  # task id -> the last Task sent
        self.reported = {}  # task id -> the last state reported
        self.lock = threading.RLock()
        self.calls = []

    # session

    def connect(self, assignments=True, heartbeats=True, session_id=""):
        """Open a session and store its first message in `self.first`."""
        self.channel = self.cluster.channel(self.identity)
        self.stub = wk.stub(self.channel, PACKAGE + "Dispatcher")
        self.sessions = queue.Queue()
        self.alive = True
        call = self.stub.Session(
            msg("SessionRequest", description=self.description, session_id=session_id)
        )
        self.calls.append(call)
        threading.Thread(
            target=self._read_stream, args=(call, self.sessions.put), daemon=True
        ).start()
        self.first = self.sessions.get(timeout=15)
        if isinstance(self.first, dict):
            raise TypeError(f"session refused: {self.first}")
        self.session = self.first.session_id
        if heartbeats:
            threading.Thread(target=self._send_heartbeats, daemon=True).start()
        if assignments:
            self.assign()
        return self

    def assign(self):
        call = self.stub.Assignments(msg("AssignmentsRequest", session_id=self.session))
        self.calls.append(call)
        threading.Thread(
            target=self._read_stream, args=(call, self._on_message), daemon=True
        ).start()

    def _read_stream(self, call, callback):
        try:
            for message in call:
                callback(message)
        except (grpc.RpcError, ValueError) as error:
            self.end_status = (
                error_result(error) if isinstance(error, grpc.RpcError) else {"code": "CANCELLED"}
            )
            if callback == self.sessions.put:
                callback(self.end_status)

    def _send_heartbeats(self):
        session = self.session
        while self.alive and self.session == session:
            with contextlib.suppress(grpc.RpcError, ValueError):
                reply = self.stub.Heartbeat(msg("HeartbeatRequest", session_id=session), timeout=5)
                self.period = reply.period.ToNanoseconds() / 1e9
            deadline = time.monotonic() + max(0.2, getattr(self, "period", 2) * 0.4)
            while self.alive and time.monotonic() < deadline:
                time.sleep(0.1)

    def disconnect(self):
        """Close the connection without notifying the manager."""
        self.alive = False
        for call in self.calls:
            call.cancel()
        self.calls.clear()
        if self.channel:
            self.channel.close()
            self.channel = None

    def leave(self):
        """Disconnect and remove the node."""
        self.disconnect()
        with contextlib.suppress(grpc.RpcError):
            self.cluster.drop_node(self.id)

    def __enter__(self):
        return self if self.alive else self.connect()

    def __exit__(self, *_):
        self.leave()

    def node(self):
        return self.cluster.node(self.id)

    def wait_ready(self):
        return wait(lambda: self.node().status.state == 2, what="READY")

    # tasks

    def _on_message(self, message):
        with self.lock:
            self.messages.append(message)
            changed = []
            for change in message.changes:
                if change.assignment.WhichOneof("item") != "task":
                    continue
                task = change.assignment.task
                if change.action == 1:
                    self.tasks.pop(task.id, None)
                    self.reported.pop(task.id, None)
                else:
                    self.tasks[task.id] = task
                    changed.append(task)
        for task in changed:
            self._handle_task(task)

    def _handle_task(self, task):
        last = self.reported.get(task.id, 0)
        if last >= 576:
            return
        if task.desired_state in (640, 800):
            if self.stops:
                self.report(task.id, "SHUTDOWN")
        elif task.desired_state == 384:
            if last < 384:
                self.report(task.id, "READY")
        elif task.desired_state in (512, 576) and last < 448:
            steps = self.plan(task)
            for delay, step in steps:
                if delay:
                    threading.Timer(delay, self.report, (task.id, step)).start()
                else:
                    self.report(task.id, step)

    def report(self, task_id, name, err="", message="", session=None):
        """Report a state unless the task has already finished, and return the call's result."""
        value = TaskState.Value(name)
        with self.lock:
            if self.reported.get(task_id, 0) >= 576:
                return None
            self.reported[task_id] = value
        return self.send(task_id, name, err, message, session)

    def send(self, task_id, name, err="", message="", session=None):
        status = {"state": name, "message": message or name.lower(), "err": err}
        if name in ("FAILED", "REJECTED") and not err:
            status["err"] = "task: simulated"
        update = {"task_id": task_id, "status": status}
        request = msg(
            "UpdateTaskStatusRequest", session_id=session or self.session, updates=[update]
        )
        request.updates[0].status.timestamp.GetCurrentTime()
        try:
            self.stub.UpdateTaskStatus(request, timeout=10)
        except grpc.RpcError as error:
            return error_result(error)
        except ValueError:
            return {"code": "CANCELLED"}
        return {"code": "OK"}


@contextlib.contextmanager
def agent_pool(cluster, count, **options):
    """Yield a new pool's name and its `count` agents once they are all READY."""
    pool = cluster.name("pool").rpartition("-")[2]
    agents = []
    try:
        agents.extend(Agent(cluster, pool, **options).connect() for _ in range(count))
        for agent in agents:
            agent.wait_ready()
        yield pool, agents
    finally:
        for agent in agents:
            agent.leave()
