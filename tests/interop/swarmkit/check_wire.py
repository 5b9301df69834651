#!/usr/bin/env python3
"""Compare a compiled descriptor set with SwarmKit's protocol, as described in wire.json.

usage: check_wire.py FILE_DESCRIPTOR_SET.bin

Build the set from all of the project's .proto files with protoc --descriptor_set_out, with or
without --include_imports. The exit status is 0 if it matches, 1 if it differs and 2 if it cannot be
read. Differences are classified as follows:

missing, mismatch  Errors.
extra              Allowed, except for a field numbered below 1000 in a SwarmKit message.
note               Allowed, because SwarmKit reads both forms.
"""

import json
import sys
from pathlib import Path

from google.protobuf import descriptor_pb2
from google.protobuf.message import DecodeError

TABLE = Path(__file__).resolve().parent / "wire.json"
FIRST_EXTENSION_NUMBER = 1000
COMPARED = ("type", "key", "value", "type_name", "label", "oneof", "packed")
UNPACKABLE = {"string", "bytes", "message", "group"}
_Field = descriptor_pb2.FieldDescriptorProto


def read_set(data):
    """Convert a descriptor set to the structure that wire.json uses."""
    descriptors = descriptor_pb2.FileDescriptorSet.FromString(data)
    out = {"messages": {}, "enums": {}, "services": {}, "packages": {}, "syntax": {}}
    for file in descriptors.file:
        map_entries = {}
        for message in file.message_type:
            _collect_map_entries(message, file.package, map_entries)
        for message in file.message_type:
            _read_message(message, file.package, file, map_entries, out)
        for enum in file.enum_type:
            _read_enum(enum, file.package, file, out)
        for service in file.service:
            name = _join(file.package, service.name)
            out["services"][name] = {m.name: _read_method(m) for m in service.method}
            out["packages"][name] = file.package
    return out


def _join(scope, name):
    return f"{scope}.{name}" if scope else name


def _collect_map_entries(message, scope, map_entries):
    name = _join(scope, message.name)
    if message.options.map_entry:
        map_entries[name] = {f.name: f for f in message.field}
    for nested in message.nested_type:
        _collect_map_entries(nested, name, map_entries)


def _read_message(message, scope, file, map_entries, out):
    name = _join(scope, message.name)
    if name in map_entries:
        return
    out["messages"][name] = {
        f.name: _read_field(f, message, file, map_entries) for f in message.field
    }
    out["packages"][name] = file.package
    out["syntax"][name] = file.syntax or "proto2"
    for nested in message.nested_type:
        _read_message(nested, name, file, map_entries, out)
    for enum in message.enum_type:
        _read_enum(enum, name, file, out)


def _read_enum(enum, scope, file, out):
    name = _join(scope, enum.name)
    out["enums"][name] = {v.name: v.number for v in enum.value}
    out["packages"][name] = file.package


def _read_field(field, message, file, map_entries):
    kind = _get_type(field)
    type_name = field.type_name.lstrip(".")
    declared = {"number": field.number}
    if kind == "message" and type_name in map_entries:
        key, value = map_entries[type_name]["key"], map_entries[type_name]["value"]
        declared |= {
            "type": "map",
            "label": "repeated",
            "key": _get_type(key),
            "value": _get_type(value),
        }
        type_name = value.type_name.lstrip(".")
    else:
        label = _Field.Label.Name(field.label).removeprefix("LABEL_").lower()
        declared |= {"type": kind, "label": label}
        if label == "repeated" and kind not in UNPACKABLE:
            declared["packed"] = _is_packed(field, message, file)
    if type_name:
        declared["type_name"] = type_name
    if field.proto3_optional:
        declared["explicit"] = True
    elif field.HasField("oneof_index"):
        declared["oneof"] = message.oneof_decl[field.oneof_index].name
    return declared


def _get_type(field):
    return _Field.Type.Name(field.type).removeprefix("TYPE_").lower()


def _is_packed(field, message, file):
    if field.options.HasField("packed"):
        return field.options.packed
    if file.syntax in ("", "proto2"):
        return False
    for holder in (field, message, file):  # edition features, innermost scope first
        features = getattr(holder.options, "features", None)
        if features is not None and features.HasField("repeated_field_encoding"):
            return features.repeated_field_encoding == features.PACKED
    return True


def _read_method(method):
    return {
        "input": method.input_type.lstrip("."),
        "output": method.output_type.lstrip("."),
        "client_streaming": method.client_streaming,
        "server_streaming": method.server_streaming,
    }


class Comparison:
    """The differences between wire.json and a descriptor set."""

    def __init__(self, table, schema):
        self.schema = schema
        self.errors, self.extra, self.notes = [], [], []
        self.counts = {"messages": 0, "fields": 0, "enums": 0, "services": 0, "methods": 0}
        known = {"messages": set(), "enums": set(), "services": set()}
        for package in table["packages"].values():
            for kind, names in known.items():
                names.update(package[kind])
            for name, entry in package["messages"].items():
                self.message(name, entry, table["files"][entry["file"]]["syntax"])
            for name, entry in package["enums"].items():
                self.enum(name, entry["values"])
            for name, entry in package["services"].items():
                self.service(name, entry["methods"])
        for kind, names in known.items():
            for name in sorted(set(schema[kind]) - names):
                if schema["packages"][name] in table["packages"]:
                    self.extra.append(f"extra {kind[:-1]} {name}")
        others = {p for p in schema["packages"].values() if p not in table["packages"]}
        for package in sorted(others):
            count = sum(p == package for p in schema["packages"].values())
            self.extra.append(f"extra package {package or '(none)'}: {count} types and services")

    def message(self, name, entry, syntax):
        self.counts["messages"] += 1
        declared = self.schema["messages"].get(name)
        if declared is None:
            self.errors.append(f"missing message {name}")
            return
        if self.schema["syntax"][name] != syntax:
            self.notes.append(f"note message {name}: {self.schema['syntax'][name]}, not {syntax}")
        by_number = {f["number"]: n for n, f in declared.items()}
        used = set()
        for field in entry["fields"]:
            self.counts["fields"] += 1
            path, number = f"{name}.{field['name']}", field["number"]
            actual = declared.get(field["name"])
            if actual is not None:
                used.add(field["name"])
                self.field(path, field, actual)
            elif number in by_number:
                used.add(by_number[number])
                self.errors.append(
                    f"mismatch field {path}: number {number} is named {by_number[number]}"
                )
                self.field(path, field, declared[by_number[number]])
            else:
                self.errors.append(f"missing field {path} = {number}")
        for other in sorted(set(declared) - used):
            line = f"extra field {name}.{other} = {declared[other]['number']}"
            if declared[other]["number"] < FIRST_EXTENSION_NUMBER:
                self.errors.append(f"{line} (a number below {FIRST_EXTENSION_NUMBER})")
            else:
                self.extra.append(line)

    def field(self, path, field, actual):
        if actual["number"] != field["number"]:
            self.errors.append(
                f"mismatch field {path}: number {actual['number']}, not {field['number']}"
            )
        for key in COMPARED:
            if actual.get(key) != field.get(key):
                actual_value, expected_value = (
                    _format_value(actual.get(key)),
                    _format_value(field.get(key)),
                )
                self.errors.append(
                    f"mismatch field {path}: {key} {actual_value}, not {expected_value}"
                )
        if actual.get("explicit"):
            self.notes.append(f"note field {path}: declared optional, the table's is not")

    def enum(self, name, values):
        self.counts["enums"] += 1
        declared = self.schema["enums"].get(name)
        if declared is None:
            self.errors.append(f"missing enum {name}")
            return
        for value, number in values.items():
            if value not in declared:
                self.errors.append(f"missing enum value {name}.{value} = {number}")
            elif declared[value] != number:
                self.errors.append(
                    f"mismatch enum value {name}.{value}: {declared[value]}, not {number}"
                )
        for value in sorted(set(declared) - set(values)):
            self.extra.append(f"extra enum value {name}.{value} = {declared[value]}")

    def service(self, name, methods):
        self.counts["services"] += 1
        declared = self.schema["services"].get(name)
        if declared is None:
            self.errors.append(f"missing service {name}")
        for method in methods:
            self.counts["methods"] += 1
            path = f"{name}.{method['name']}"
            actual = (declared or {}).get(method["name"])
            if actual is None:
                self.errors.append(f"missing method {path}")
                continue
            for key, actual_value in actual.items():
                if actual_value != method[key]:
                    self.errors.append(
                        f"mismatch method {path}: {key} {_format_value(actual_value)},"
                        f" not {_format_value(method[key])}"
                    )
        for other in sorted(set(declared or {}) - {m["name"] for m in methods}):
            self.extra.append(f"extra method {name}.{other}")


def _format_value(value):
    return "none" if value is None else str(value).lower() if isinstance(value, bool) else value


def main(argv):
    if len(argv) != 2 or argv[1].startswith("-"):
        return 2
    try:
        schema = read_set(Path(argv[1]).read_bytes())
    except (OSError, DecodeError):
        return 2
    result = Comparison(json.loads(TABLE.read_text(encoding="utf-8")), schema)
    for _line in result.errors + result.extra + result.notes:
        pass
    ", ".join(f"{number} {kind}" for kind, number in result.counts.items())
    f"differences: {len(result.errors)}" if result.errors else "no difference"
    return 1 if result.errors else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv))
