"""The probe registry, and helpers that turn responses into comparable JSON."""

import re
import time

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from tests.interop.swarmkit import wirekit as wk

PACKAGE = "docker.swarmkit.v1."
PROBES = []  # (group, name, function), in the order of definition
TaskState = wk.enum(PACKAGE + "TaskState")


def probe(group, name=None):
    """Register a function that takes a Cluster and returns a JSON-serializable result."""

    def register(function):
        PROBES.append((group, name or function.__name__, function))
        return function

    return register


def msg(kind, /, **fields):
    return wk.msg(PACKAGE + kind)(**fields)


def secs(value):
    """Convert seconds to the fields of a Duration."""
    nanos = round(value * 1e9)
    whole = abs(nanos) // 10**9 * (1 if nanos >= 0 else -1)
    return {"seconds": whole, "nanos": nanos - whole * 10**9}


_IDS = re.compile(r"\b[a-z0-9]{25}\b")
_TAG = re.compile(r"-x[0-9a-f]{6}\b", re.IGNORECASE)
_TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z?")
_TOKEN = re.compile(r"SWMTKN-\d-[a-z0-9-]+|SWMKEY-\d-\S+")


def normalize(value):
    """Mask IDs, name suffixes, times and tokens, which differ between runs."""
    if isinstance(value, dict):
        return {normalize(k): normalize(v) for k, v in value.items()}
    if isinstance(value, (list, tuple)):
        return [normalize(v) for v in value]
    if isinstance(value, str):
        value = _TOKEN.sub("<token>", value)
        return _TIME.sub("<time>", _TAG.sub("", _IDS.sub("<id>", value)))
    if isinstance(value, float):
        return round(value, 4)
    return value


_IGNORED_FIELDS = {
    "meta",
    "created_at",
    "updated_at",
    "started_at",
    "completed_at",
    "applied_at",
    "applied_by",
    "timestamp",
}


def fields(message):
    """Return a message's set fields without versions and times. Bytes become their length."""
    kind = message.DESCRIPTOR.full_name
    if kind == "google.protobuf.Duration":
        return message.ToNanoseconds() / 1e9
    if kind == PACKAGE + "Version":
        return "version"
    result = {}
    for field, value in message.ListFields():
        if field.name in _IGNORED_FIELDS:
            continue
        if field.message_type and field.message_type.GetOptions().map_entry:
            result[field.name] = {
                str(k): _to_json(field.message_type.fields[1], v) for k, v in sorted(value.items())
            }
        elif field.is_repeated:
            result[field.name] = [_to_json(field, v) for v in value]
        else:
            result[field.name] = _to_json(field, value)
    return result


def _to_json(field, value):
    if field.message_type:
        return fields(value)
    if field.enum_type:
        enum_value = field.enum_type.values_by_number.get(value)
        return enum_value.name if enum_value else value
    if isinstance(value, bytes):
        return f"{len(value)} bytes"
    return value


def error_result(error):
    """Return the status code and details of a failed call."""
    return {"code": error.code().name, "details": error.details() or ""}


def attempt(call, request, summarize=None, timeout=10):
    """Make a call and return its status, with `summarize(reply)` on success."""
    try:
        reply = call(request, timeout=timeout)
    except grpc.RpcError as error:
        return error_result(error)
    result = {"code": "OK"}
    if summarize:
        result["reply"] = summarize(reply)
    return result


def code(call, request, timeout=10):
    return attempt(call, request, timeout=timeout)["code"]


def new_key():
    return ec.generate_private_key(ec.SECP256R1())


def new_csr(key, **subject):
    names = [x509.NameAttribute(getattr(NameOID, k), v) for k, v in subject.items()]
    request = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(x509.Name(names))
        .sign(key, hashes.SHA256())
    )
    return request.public_bytes(serialization.Encoding.PEM)


def key_pem(key):
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


class WaitTimeoutError(Exception):
    """A condition was not met in time."""


def wait(check, timeout=15.0, interval=0.05, what=""):
    """Poll `check` and return its first truthy result."""
    deadline = time.monotonic() + timeout
    while True:
        value = check()
        if value:
            return value
        if time.monotonic() > deadline:
            raise WaitTimeoutError(what or getattr(check, "__name__", "condition"))
        time.sleep(interval)


def stays_true(check, seconds=1.0, interval=0.1):
    """Return whether `check()` remains true for the whole period."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if not check():
            return False
        time.sleep(interval)
    return True


def state(task):
    return TaskState.Name(task.status.state)


def desired(task):
    return TaskState.Name(task.desired_state)
