"""{name}: merges concurrent versions of a key. Here, values are lists of lines, and the result has all their lines.

The result must depend only on the versions, so that all nodes agree. After an exception, all versions stay.
"""

from mks_plugin import Verdict, Version

# Nodes keep all versions, and a reader gets the merged value. With "at-write", they store the merged value.
WHEN = "at-read"


def by_value(key: bytes, versions: list[Version]) -> Verdict:
    """Returns the merged value, or a list of the versions to keep."""
    lines = {line for version in versions for line in version.value.split(b"\n") if line}
    return b"\n".join(sorted(lines))


def sample(seed: int) -> bytes:
    """A typical value, for the law check."""
    return f"line {seed % 5}".encode()
