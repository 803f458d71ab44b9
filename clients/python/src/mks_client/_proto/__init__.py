"""The messages of the gRPC API, in a private descriptor pool. The build generates `files.binpb` and the stubs."""

from importlib.resources import files
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_POOL, _ENVELOPES = descriptor_pool.DescriptorPool(), descriptor_pool.DescriptorPool()


def _load() -> None:
    for file in descriptor_pb2.FileDescriptorSet.FromString(files(__name__).joinpath("files.binpb").read_bytes()).file:
        _POOL.AddSerializedFile(file.SerializeToString())
        if file.name == "mks/v1/kv.proto":
            carriers = (one for one in file.message_type if one.name in ("SessionOperation", "SessionResult"))
            for field in (field for one in carriers for field in one.field if field.type == field.TYPE_MESSAGE):
                # A message and its encoded bytes look the same on the wire.
                field.type = field.TYPE_BYTES
                field.ClearField("type_name")
            _ENVELOPES.AddSerializedFile(file.SerializeToString())


_load()


def envelope(name: str) -> Any:
    """A message class of `Kv.Session` in which the requests and responses of the operations stay encoded."""
    return message_factory.GetMessageClass(_ENVELOPES.FindMessageTypeByName(f"mks.v1.{name}"))


def definitions(path: str) -> dict[str, object]:
    """The message classes and enum values of a .proto file, by name."""
    file = _POOL.FindFileByName(path)
    messages = {name: message_factory.GetMessageClass(kind) for name, kind in file.message_types_by_name.items()}
    return messages | {value.name: value.number for enum in file.enum_types_by_name.values() for value in enum.values}
