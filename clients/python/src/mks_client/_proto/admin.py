"""The messages of admin.proto."""

from . import definitions

globals().update(definitions("mks/v1/admin.proto"))
