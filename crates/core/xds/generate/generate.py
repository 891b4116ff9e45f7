"""Writes src/messages/generated.rs. Run it after a change of messages.txt.

It needs `pip install xds-protos==1.85.0`, gRPC's package of Envoy's API. It keeps only the listed
fields, turns a `oneof` into plain fields and a map into a list, and lets prost generate the code.
None of that changes the bytes on the wire.
"""

import importlib
import pkgutil
import re
import subprocess
import tempfile
from pathlib import Path

from google.protobuf import descriptor_pb2, descriptor_pool, wrappers_pb2
from google.protobuf.descriptor import Descriptor, FieldDescriptor

HERE = Path(__file__).resolve().parent
HEADER = "//! Generated from Envoy's API (Apache-2.0) by generate/generate.py. Do not edit.\n\n"


def find(full_name: str) -> Descriptor:
    package = re.split(r"\.[A-Z]", full_name)[0]
    for module in pkgutil.iter_modules(importlib.import_module(package).__path__):
        if module.name.endswith("_pb2"):
            importlib.import_module(f"{package}.{module.name}")
    return descriptor_pool.Default().FindMessageTypeByName(full_name)


def type_name(
    field: FieldDescriptor, names: dict[str, str], file: descriptor_pb2.FileDescriptorProto
) -> str | None:
    """The type of a field in the new file, to which this adds a missing enum."""
    if enum := field.enum_type:
        if all(known.name != enum.name for known in file.enum_type):
            values = [{"name": value.name, "number": value.number} for value in enum.values]
            file.enum_type.add(name=enum.name, value=values)
        return f".xds.{enum.name}"
    if not (message := field.message_type):
        return None
    if message.file.name == "google/protobuf/wrappers.proto":
        return f".{message.full_name}"
    return f".xds.{names[message.full_name]}"


def main() -> None:
    text = (HERE / "messages.txt").read_text(encoding="utf-8").replace("\n    ", " ")
    rows = [line.split() for line in text.splitlines() if line and not line.startswith("#")]
    names = {full_name: name.lstrip("*") for name, _, full_name, *_ in rows}
    files = descriptor_pb2.FileDescriptorSet()
    wrappers_pb2.DESCRIPTOR.CopyToProto(files.file.add())
    file = files.file.add(name="xds.proto", package="xds", syntax="proto3")
    type_names = ""
    for name, _, full_name, *kept in rows:
        original, message = find(full_name), file.message_type.add(name=names[full_name])
        for field in (original.fields_by_name[field_name] for field_name in kept):
            message.field.add(
                name=field.name,
                number=field.number,
                type=field.type,
                label="LABEL_REPEATED" if field.is_repeated else "LABEL_OPTIONAL",
                type_name=type_name(field, names, file),
            )
        if name.startswith("*"):
            type_names += f'super::packed!({message.name}, "{full_name}");\n'
    with tempfile.TemporaryDirectory() as folder:
        command = ["cargo", "run", "--quiet", "--target-dir", "../../../../target/generate", folder]
        subprocess.run(command, cwd=HERE, input=files.SerializeToString(), check=True)
        code = Path(folder, "xds.rs").read_text(encoding="utf-8")
    # Nothing uses the names of enum values.
    code = re.sub(r"(?ms)^impl .*?^}\n", "", code)
    code = re.sub(r"::(core::option|prost::alloc::\w+)::|, Eq, Hash(, PartialOrd, Ord)?", "", code)
    output = HERE.parent / "src/messages/generated.rs"
    output.write_text(HEADER + code + type_names, encoding="utf-8")
    subprocess.run(["rustfmt", "--edition=2024", output], check=True)


if __name__ == "__main__":
    main()
