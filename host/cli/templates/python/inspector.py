"""{name}: an inspector for values that are lines of text.

As a validator, it refuses a value that is longer than the parameter `max-bytes`. As a filter, it leaves such values
out, and sends only the lines that contain its argument.
"""

from collections.abc import Callable

import mks_parameters
from mks_plugin import Finding, Keep, Reject, Replace, Row


def max_bytes() -> int:
    """Only a call can read parameters. The top level runs during the build."""
    given = mks_parameters.get("max-bytes")
    if given is None:
        return 1024
    if not given.isdigit():
        raise ValueError("max-bytes must be a number, such as 1024")
    return int(given)


def check_parameters() -> None:
    """Runs before the plugin is installed, and must read every parameter. An exception refuses them."""
    max_bytes()


def prepare(argument: bytes) -> Callable[[Row], Finding]:
    """Returns the function that decides about each row. A validator's argument is empty. An exception refuses it."""
    if b"\n" in argument:
        raise ValueError("the argument must be one line")
    limit = max_bytes()

    def decide(row: Row) -> Finding:
        if len(row.value) > limit:
            return Reject(f"the value is longer than max-bytes, which is {limit}")
        if not argument:
            return Keep()
        lines = [line for line in row.value.split(b"\n") if argument in line]
        return Replace(b"\n".join(lines)) if lines else Reject("no line contains the argument")

    return decide
