"""The messages of the gRPC API, in a private descriptor pool. The build generates `files.binpb` and the stubs."""

from importlib.resources import files

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_POOL = descriptor_pool.DescriptorPool()
for _file in descriptor_pb2.FileDescriptorSet.FromString(files(__name__).joinpath("files.binpb").read_bytes()).file:
    _POOL.AddSerializedFile(_file.SerializeToString())


def definitions(path: str) -> dict[str, object]:
    """The message classes and enum values of a .proto file, by name."""
    file = _POOL.FindFileByName(path)
    messages = {name: message_factory.GetMessageClass(kind) for name, kind in file.message_types_by_name.items()}
    return messages | {value.name: value.number for enum in file.enum_types_by_name.values() for value in enum.values}
