"""Backward compatibility: the public names of each release still exist, and take the same arguments.

`tests/released/RELEASE/surface/python.txt` has one name on each line. `./dev keep-release` writes that file by running
this module as a program. To break a promise, delete its line, and explain in CHANGELOG.md what users must do.
"""

import inspect
from typing import NamedTuple

import pytest

import mks_client
import mks_client.django.cache
import mks_client.django.sessions
import mks_client.limits
import mks_client.testing
from cluster import REPOSITORY

# The special methods that programs use through `with`, `for` and `if`.
PROTOCOLS = {f"__{name}__" for name in "enter exit aenter aexit iter next aiter anext bool".split()}
# Only the package can create an object whose constructor has one of these parameters.
INTERNAL_PARAMETERS = {"inner", "scope"}


def is_own(thing):
    return getattr(thing, "__module__", "").partition(".")[0] == "mks_client"


def signature_text(function, *, is_method=False):
    """The parameters of a function as in its definition, without `self` and without types."""
    parameters = list(inspect.signature(function).parameters.values())[is_method:]
    return str(inspect.Signature([parameter.replace(annotation=parameter.empty) for parameter in parameters]))


def function_line(name, function, *, is_method=False):
    kind = "async def" if inspect.iscoroutinefunction(function) else "def"
    return f"{kind} {name}{signature_text(function, is_method=is_method)}"


def class_lines(name, kind):
    yield f"class {name}"
    for base in kind.__mro__[1:]:
        if issubclass(base, Exception):
            yield f"class {name} is caught as {base.__name__}"
    if is_own(kind.__init__) and not inspect.isabstract(kind):
        if not INTERNAL_PARAMETERS & inspect.signature(kind.__init__).parameters.keys():
            yield function_line(name, kind.__init__, is_method=True)
    # An exception inherits the members of `Error`, which has its own lines.
    owners = [kind] if issubclass(kind, Exception) else filter(is_own, kind.__mro__)
    for member in {member for owner in owners for member in (*vars(owner), *inspect.get_annotations(owner))}:
        value = getattr(kind, member, None)
        if member.startswith("_") and member not in PROTOCOLS:
            continue
        if member not in PROTOCOLS and inspect.isroutine(value):
            is_method = inspect.isfunction(inspect.getattr_static(kind, member))
            yield function_line(f"{name}.{member}", value, is_method=is_method)
        else:
            yield f"name {name}.{member}"
    if issubclass(kind, mks_client.Error):
        yield f"class {name} has the reason {kind.reason!r}"


def adapter_lines():
    """Programs name an adapter in their settings. Only its framework calls it, by the methods of the base class."""
    storage = mks_client.limits.MksStorage
    yield from (f"name limits.{scheme}://" for scheme in storage.STORAGE_SCHEME)
    for kind in (mks_client.django.cache.MksCache, mks_client.django.sessions.SessionStore, storage):
        name = f"{kind.__module__.removeprefix('mks_client.')}.{kind.__name__}"
        yield f"class {name} is a {kind.__base__.__name__}"


def public_lines():
    things = {name: getattr(mks_client, name) for name in mks_client.__all__ if name != "Error"}
    errors = {name: thing for name, thing in vars(mks_client.errors).items() if inspect.isclass(thing)}
    things |= {f"errors.{name}": kind for name, kind in errors.items() if issubclass(kind, Exception)}
    lines = {f"name {name}" for name in mks_client.__all__}
    lines |= {f"name testing.{name}" for name in mks_client.testing.__all__}
    lines |= {f"name testing.Demo.{name}" for name in inspect.get_annotations(mks_client.testing.Demo)}
    lines.update(adapter_lines())
    for name, thing in things.items():
        if inspect.isclass(thing) and is_own(thing):
            lines.update(class_lines(name, thing))
        elif inspect.isfunction(thing):
            lines.add(function_line(name, thing))
    return lines


class Parameters(NamedTuple):
    """How a program can call a function."""

    positions: list[str]
    keywords: set[str]
    defaults: dict[str, str]
    required: set[str]
    variadic: set[str]


def parse(line):
    found = Parameters([], set(), {}, set(), set())
    is_positional = True
    for part in filter(None, line.partition("(")[2].removesuffix(")").split(", ")):
        name, _, default = part.partition("=")
        if name == "/":
            found.keywords.clear()
        elif name.startswith("*"):
            is_positional = False
            found.variadic.update(["**"] if name.startswith("**") else ["*"] if name != "*" else [])
        else:
            found.keywords.add(name)
            found.positions.extend([name] if is_positional else [])
            found.defaults.update({name: default} if default else {})
            found.required.update([] if default else [name])
    return found


def accepts_all_calls(old_line, new_line):
    """Whether each valid call of the old function is valid for the new one, and means the same."""
    old, new = parse(old_line), parse(new_line)
    return (
        new.positions[: len(old.positions)] == old.positions
        and old.keywords <= new.keywords
        and old.defaults.items() <= new.defaults.items()
        and new.required <= old.required
        and old.variadic <= new.variadic
    )


def broken(released, present):
    """The released lines that the present ones do not keep."""
    by_name = {line.partition("(")[0]: line for line in present}
    pairs = ((line, by_name.get(line.partition("(")[0])) for line in released)
    return [old for old, new in pairs if new is None or not accepts_all_calls(old, new)]


def test_programs_for_a_release_find_every_name_and_parameter():
    files = list(REPOSITORY.glob("tests/released/*/surface/python.txt"))
    assert files, "no release left its names"
    for file in files:
        released = [line for line in file.read_text().splitlines() if not line.startswith("#")]
        assert len(released) > 300, f"{file} has nothing to compare with"
        assert broken(released, public_lines()) == [], file


@pytest.mark.parametrize(
    ("present", "is_kept"),
    [
        ("def f(a, b=1, *, c=None)", True),
        ("def f(a=0, b=1, c=None, d=2, *, e=3)", True),
        ("def g(a, b=1, *, c=None)", False),
        ("async def f(a, b=1, *, c=None)", False),
        ("def f(x, b=1, *, c=None)", False),
        ("def f(a, d=2, b=1, *, c=None)", False),
        ("def f(a, /, b=1, *, c=None)", False),
        ("def f(a, *, b=1, c=None)", False),
        ("def f(a, b=2, *, c=None)", False),
        ("def f(a, b, *, c=None)", False),
        ("def f(a, b=1)", False),
        ("def f(a, b=1, *, c=None, d)", False),
    ],
)
def test_only_a_change_that_breaks_a_call_is_reported(present, is_kept):
    assert (broken(["def f(a, b=1, *, c=None)"], [present]) == []) == is_kept


if __name__ == "__main__":
    print("# Written by `./dev keep-release`. See clients/python/tests/test_released.py.")
    print(*sorted(public_lines(), key=lambda line: (line.removeprefix("async ").split(" ", 1)[1], line)), sep="\n")
