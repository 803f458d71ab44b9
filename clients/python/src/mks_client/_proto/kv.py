"""The messages of kv.proto."""

from . import definitions

globals().update(definitions("mks/v1/kv.proto"))
