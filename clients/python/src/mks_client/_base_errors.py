"""The exceptions that records need. The module `errors` exports them, and adds those that contain records."""

from typing import ClassVar, Literal
from uuid import UUID


class Error(Exception):
    """The base class of all errors. A reason that this release does not know has this class itself."""

    reason: str = ""
    """The stable name that a node gave, such as `TIMEOUT`. Empty if the error does not come from a node."""
    retry: ClassVar[Literal["yes", "other node", "same id", "look first", "no"]] = "no"
    """Whether the request may be sent again, as in docs/errors.md. The client has already done what is safe."""
    may_have_happened: bool = False
    """True if the write may have taken effect, or still may. False if nothing was changed."""
    request_id: UUID | None = None
    """The id of a write that may have happened. Pass it as `request_id` to send that write again."""
    item: int | None = None
    """For a transaction: the position of the item that was refused, from 0 on."""
    acks: int = 0
    """The number of owners that have certainly stored the write, or have answered the read."""
    needed: int = 0
    """The number of owners that had to do so."""
    owners: int = 0
    """The number of owners of the key."""

    @property
    def is_transient(self) -> bool:
        """Whether the request may succeed later. Before you repeat a write, check `may_have_happened`."""
        return self.retry in ("yes", "other node", "same id")


class Conflict(Error):
    """One value was asked for, but the key has several siblings. `Record.values` has them all."""


# Tracebacks and pickles name the public module.
Error.__module__ = Conflict.__module__ = "mks_client.errors"
