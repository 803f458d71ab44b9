"""Compiles the .proto files when a wheel is built. Run it as a script to get the type stubs in a checkout.

The package gets descriptors, not protoc's Python modules. Those modules need a protobuf library at least as new as
protoc, and they register `mks.v1` globally, where they would clash with a program's own copy.
"""

import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

HERE = Path(__file__).resolve().parent
FILES = ("kv", "admin")


def generate() -> None:
    # A source distribution has its own copy of the .proto files.
    protos = HERE / "proto" if (HERE / "proto").is_dir() else HERE.parents[1] / "proto"
    package = HERE / "src/mks_client/_proto"
    with tempfile.TemporaryDirectory() as stubs:
        options = [f"--proto_path={protos}", f"--pyi_out={stubs}", f"--descriptor_set_out={package}/files.binpb"]
        sources = [f"mks/v1/{name}.proto" for name in FILES]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *sources], check=True)
        for name in FILES:
            stub = Path(stubs, f"mks/v1/{name}_pb2.pyi").read_text()
            stub = stub.replace("from mks.v1 import kv_pb2", "from mks_client._proto import kv")
            (package / f"{name}.pyi").write_text(stub)


class GenerateHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        generate()


if __name__ == "__main__":
    generate()
