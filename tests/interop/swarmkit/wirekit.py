"""SwarmKit message classes and gRPC stubs, built at run time from wire.json.

    from tests.interop.swarmkit import wirekit as wk
    ServiceSpec = wk.msg("docker.swarmkit.v1.ServiceSpec")
    role = wk.enum("docker.swarmkit.v1.NodeRole").Value("MANAGER")
    channel = grpc.secure_channel(target, *wk.credentials(target))   # or grpc.aio's
    control = wk.stub(channel, "docker.swarmkit.v1.Control")
    reply = control.ListNodes(wk.msg("docker.swarmkit.v1.ListNodesRequest")())

The control socket uses TLS but requires no client certificate. Like SwarmKit's swarmctl,
credentials() does not verify the server's certificate.

All types are in a private descriptor pool, so they can coexist with generated modules for the same
proto packages. That includes the well-known types: get them from msg(), not from google.protobuf.
"""

import functools
import json
import socket
import ssl
from pathlib import Path

import grpc
from google.protobuf import (
    any_pb2,
    descriptor_pb2,
    descriptor_pool,
    duration_pb2,
    message_factory,
    timestamp_pb2,
    wrappers_pb2,
)
from google.protobuf.internal import enum_type_wrapper

TABLE = Path(__file__).with_name("wire.json")
MANAGER_NAME = "swarm-manager"  # a DNS name in every manager's certificate
_WELL_KNOWN = (any_pb2, duration_pb2, timestamp_pb2, wrappers_pb2)
_Field = descriptor_pb2.FieldDescriptorProto
_PACKED_BY_DEFAULT = {"proto2": False, "proto3": True}


class WireKit:
    """The types and services in one protocol description."""

    def __init__(self, path=TABLE):
        self.table = json.loads(path.read_text(encoding="utf-8"))
        packages = self.table["packages"].values()
        self.messages = {n: m for p in packages for n, m in p["messages"].items()}
        self.enums = {n: e for p in packages for n, e in p["enums"].items()}
        self.services = {n: s for p in packages for n, s in p["services"].items()}
        self.pool = descriptor_pool.DescriptorPool()
        self._file_by_type = {}  # full type name -> the file that defines it
        for module in _WELL_KNOWN:
            self.pool.AddSerializedFile(module.DESCRIPTOR.serialized_pb)
            for name in module.DESCRIPTOR.message_types_by_name:
                self._file_by_type[f"google.protobuf.{name}"] = module.DESCRIPTOR.name
        for name, entry in {**self.messages, **self.enums}.items():
            self._file_by_type[name] = entry["file"]
        self._add_files()

    def msg(self, name):
        """Return the message class with this full name."""
        return message_factory.GetMessageClass(self.pool.FindMessageTypeByName(name))

    def enum(self, name):
        """Return the enum wrapper with this full name."""
        return enum_type_wrapper.EnumTypeWrapper(self.pool.FindEnumTypeByName(name))

    def method(self, service, name):
        """Return a method's types, streaming flags and authorization."""
        for entry in self.services[service]["methods"]:
            if entry["name"] == name:
                return entry
        raise KeyError(f"{service} has no method {name}")

    def stub(self, channel, service):
        """Create a stub for a service on a channel."""
        return Stub(self, channel, service)

    def _add_files(self):
        files = {}
        for file_name, info in self.table["files"].items():
            files[file_name] = descriptor_pb2.FileDescriptorProto(
                name=file_name, package=info["package"], syntax=info["syntax"]
            )
        built = {}  # full name -> DescriptorProto; a parent sorts before its children
        for name in sorted(self.messages):
            parent, _, short_name = name.rpartition(".")
            entry = self.messages[name]
            if parent in built:
                proto = built[parent].nested_type.add(name=short_name)
            else:
                proto = files[entry["file"]].message_type.add(name=short_name)
            built[name] = proto
            self._fill_message(proto, name, entry)
        for name, entry in self.enums.items():
            parent, _, short_name = name.rpartition(".")
            scope = built[parent] if parent in built else files[entry["file"]]
            proto = scope.enum_type.add(name=short_name)
            for value, number in entry["values"].items():
                proto.value.add(name=value, number=number)
        for name, entry in self.services.items():
            proto = files[entry["file"]].service.add(name=name.rpartition(".")[2])
            for method in entry["methods"]:
                proto.method.add(
                    name=method["name"],
                    input_type="." + method["input"],
                    output_type="." + method["output"],
                    client_streaming=method["client_streaming"],
                    server_streaming=method["server_streaming"],
                )
        imports = self._find_imports()
        added = set()

        def add(file_name):
            if file_name in added or file_name not in files:
                return
            added.add(file_name)
            for other in sorted(imports[file_name]):
                add(other)
            files[file_name].dependency.extend(sorted(imports[file_name]))
            self.pool.Add(files[file_name])

        for file_name in files:
            add(file_name)

    def _fill_message(self, proto, name, entry):
        syntax = self.table["files"][entry["file"]]["syntax"]
        oneofs = {}
        for field in entry["fields"]:
            fd = proto.field.add(name=field["name"], number=field["number"])
            fd.label = _Field.Label.Value("LABEL_" + field["label"].upper())
            if field["type"] == "map":
                short_name = _camel(field["name"]) + "Entry"
                pair = proto.nested_type.add(name=short_name)
                pair.options.map_entry = True
                for number, part in enumerate(("key", "value"), start=1):
                    entry_field = pair.field.add(
                        name=part, number=number, label=_Field.LABEL_OPTIONAL
                    )
                    _set_type(
                        entry_field,
                        field[part],
                        field.get("type_name") if part == "value" else None,
                    )
                _set_type(fd, "message", f"{name}.{short_name}")
            else:
                _set_type(fd, field["type"], field.get("type_name"))
            if field.get("packed", _PACKED_BY_DEFAULT[syntax]) != _PACKED_BY_DEFAULT[syntax]:
                fd.options.packed = field["packed"]
            if "oneof" in field:
                if field["oneof"] not in oneofs:
                    oneofs[field["oneof"]] = len(oneofs)
                    proto.oneof_decl.add(name=field["oneof"])
                fd.oneof_index = oneofs[field["oneof"]]

    def _find_imports(self):
        """Map each file to the files whose types it uses."""
        imports = {file_name: set() for file_name in self.table["files"]}
        for entry in self.messages.values():
            for field in entry["fields"]:
                if "type_name" in field:
                    imports[entry["file"]].add(self._file_by_type[field["type_name"]])
        for entry in self.services.values():
            for method in entry["methods"]:
                imports[entry["file"]] |= {
                    self._file_by_type[method["input"]],
                    self._file_by_type[method["output"]],
                }
        for file_name, others in imports.items():
            others.discard(file_name)
        return imports


class Stub:
    """A service stub whose methods are synchronous or asynchronous, depending on the channel."""

    def __init__(self, kit, channel, service):
        for method in kit.services[service]["methods"]:
            sends = "stream" if method["client_streaming"] else "unary"
            returns = "stream" if method["server_streaming"] else "unary"
            make_callable = getattr(channel, f"{sends}_{returns}")
            call = make_callable(
                f"/{service}/{method['name']}",
                request_serializer=kit.msg(method["input"]).SerializeToString,
                response_deserializer=kit.msg(method["output"]).FromString,
            )
            setattr(self, method["name"], call)


def _set_type(fd, kind, type_name):
    fd.type = _Field.Type.Value("TYPE_" + kind.upper())
    if type_name:
        fd.type_name = "." + type_name


def _camel(name):
    return "".join(part[:1].upper() + part[1:] for part in name.split("_"))


def credentials(target, key=None, chain=None):
    """Return channel credentials and options that trust the target's current certificate.

    `target` is "unix:PATH" or "HOST:PORT". `key` and `chain` are the client's PEM credentials, for
    methods that require a role.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    if target.startswith("unix:"):
        sock = socket.socket(socket.AF_UNIX)
        sock.settimeout(10)
        sock.connect(target.removeprefix("unix:"))
    else:
        host, _, port = target.rpartition(":")
        sock = socket.create_connection((host, int(port)), timeout=10)
    with sock, context.wrap_socket(sock) as tls_socket:
        certificate = ssl.DER_cert_to_PEM_cert(tls_socket.getpeercert(binary_form=True)).encode()
    options = [("grpc.ssl_target_name_override", MANAGER_NAME)]
    return grpc.ssl_channel_credentials(certificate, key, chain), options


@functools.cache
def kit():
    """Return the shared WireKit for wire.json."""
    return WireKit()


def msg(name):
    """Return the message class with this full name."""
    return kit().msg(name)


def enum(name):
    """Return the enum wrapper with this full name."""
    return kit().enum(name)


def method(service, name):
    """Return a method's entry in wire.json."""
    return kit().method(service, name)


def stub(channel, service):
    """Create a stub for a service on a grpc or grpc.aio channel."""
    return kit().stub(channel, service)
