"""The parameters that an operator has given the plugin, such as `--param field=/version`.

This module needs no WebAssembly. An ordinary test puts its parameters into `for_tests`.
"""

for_tests: dict[str, bytes] = {}


def get(name: str) -> bytes | None:
    """Returns the value of a parameter, or None if it is not set. It works only in a call, not at the top level."""
    return for_tests.get(name)
