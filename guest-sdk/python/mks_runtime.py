"""Gives a plugin in Python deterministic clocks, random numbers and output, in place of an operating system.

Every system call of the component traps. So this module replaces the functions that make them, before the plugin is
imported. Imports run during the build, and each call on a node starts from a snapshot of the memory after them.
"""

import _io
import builtins
import codecs
import encodings.aliases
import gc
import importlib
import io
import os
import pkgutil
import random
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib.machinery import PathFinder
from typing import Any, TypeVar

import mks_project
from componentize_py_types import Err
from wit_world.imports import debug

T = TypeVar("T")

# Modules that the standard library imports at their first use, which is too late in a call.
LAZY_MODULES = ["_strptime", "copy", "hashlib", "heapq", "warnings"]
ENCODINGS = ["ascii", "latin-1", "utf-8-sig", "utf-16", "utf-16-be", "utf-16-le", "utf-32", "utf-32-be", "utf-32-le"]
ENCODING_MODULES = {module.name for module in pkgutil.iter_modules(encodings.__path__)}

building = True
now_ns = 0
entropy = random.Random(0)
# The node searches the memory of a plugin that has trapped for this message.
panic_text = b""


class Output(io.TextIOBase):
    """Sends each line to `debug.print`, which can't be called during the build."""

    pending = ""

    def write(self, text: str) -> int:
        if building:
            os.write(2, printable(text).encode())
        else:
            *lines, self.pending = (self.pending + printable(text)).split("\n")
            for line in lines:
                debug.print(line)
        return len(text)


output = Output()


class LateImports:
    """Explains why a call can't import a module from a file."""

    def find_spec(self, name: str, path: object, target: object = None) -> None:
        if not building:
            raise ModuleNotFoundError(f"a call can't load modules: add `import {name}` to the top of plugin.py")


def explain_late_encoding(name: str) -> None:
    """The standard search for an encoding hides the error of `LateImports`. This one runs after all others."""
    name = encodings.normalize_encoding(name)
    module = encodings.aliases.aliases.get(name, name)
    if module in ENCODING_MODULES:
        raise LookupError(f"a call can't load encodings: add `import encodings.{module}` to the top of plugin.py")


@contextmanager
def call(seed: int = 0, now_ms: int = 0) -> Iterator[None]:
    """Surrounds each call of the plugin. An exception ends the call with a trap, and the node reports its message."""
    global building, now_ns, panic_text
    building = False
    now_ns = now_ms * 1_000_000
    entropy.seed(seed)
    random.seed(entropy.getrandbits(256))
    try:
        yield
    except BaseException as error:
        panic_text = b"".join([b"\x01mks-panic\x02", report(error).encode(), b"\x03"])
        raise
    finally:
        if output.pending:
            output.write("\n")


def answer(compute: Callable[[], T], seed: int = 0, now_ms: int = 0) -> T:
    """Turns an exception into a refusal. A trap would let malformed operations put a data type into quarantine."""
    with call(seed, now_ms):
        try:
            return compute()
        except ValueError as error:
            reason = printable(str(error)) or report(error)
        except Exception as error:
            reason = report(error)
            print(reason)
    raise Err(reason)


def report(error: BaseException) -> str:
    """Describes an exception in one line, with the innermost places of its traceback."""
    frames = [(os.path.basename(f.f_code.co_filename), line) for f, line in traceback.walk_tb(error.__traceback__)]
    places = [f"{file}:{line}" for file, line in reversed(frames) if not file.startswith("mks_")]
    text = f"{type(error).__name__}: {str(error)[:1000]}" + "".join(f", at {place}" for place in places[:5])
    return "".join(char if char.isprintable() else " " for char in text)


def printable(text: str) -> str:
    """Escapes lone surrogates, which the strings of a component can't hold."""
    return text.encode(errors="backslashreplace").decode()


def read_clock() -> int:
    """Each reading takes a microsecond, so that a loop that waits for the clock ends."""
    global now_ns
    now_ns += 1_000
    return now_ns


def sleep(seconds: float) -> None:
    global now_ns
    now_ns += int(seconds * 1e9)


def replace(owner: object, name: str, function: Callable[..., object]) -> None:
    # Like a built-in function, a static method gets no `self` when a class stores it, as `logging.Formatter` does.
    setattr(owner, name, staticmethod(function))


def with_default(function: Callable[..., object], index: int, default: Callable[[], object]) -> Callable[..., object]:
    """Fills in the argument at `index`, for which `function` would ask the operating system."""

    def filled(*given: object, **named: object) -> object:
        if named or (len(given) > index and given[index] is not None):
            return function(*given, **named)
        return function(*given[:index], default(), *given[index + 1 :])

    return filled


def only_while_building(function: Callable[..., object]) -> Callable[..., object]:
    def guarded(*given: Any, **named: Any) -> object:
        if not building:
            raise OSError("a call has no files: read them at the top of plugin.py, which runs during the build")
        return function(*given, **named)

    return guarded


def replace_clocks() -> None:
    for name in ["time", "monotonic", "perf_counter", "process_time"]:
        replace(time, name, lambda: read_clock() / 1e9)
        replace(time, f"{name}_ns", read_clock)
    replace(time, "sleep", sleep)
    for name in ["gmtime", "localtime", "ctime"]:
        replace(time, name, with_default(getattr(time, name), 0, time.time))
    replace(time, "asctime", with_default(time.asctime, 0, time.gmtime))
    replace(time, "strftime", with_default(time.strftime, 1, time.gmtime))
    # The C version of `datetime` reads the system's clock. Its Python version asks `time`.
    sys.modules["_datetime"] = None  # type: ignore[assignment]
    # The C version of `zoneinfo` needs that of `datetime`.
    sys.modules["_zoneinfo"] = None  # type: ignore[assignment]


def replace_entropy() -> None:
    replace(os, "urandom", entropy.randbytes)
    replace(random, "_urandom", entropy.randbytes)
    replace(random, "seed", with_default(random.seed, 0, lambda: entropy.getrandbits(256)))
    random.Random.seed = with_default(random.Random.seed, 1, lambda: entropy.getrandbits(256))  # type: ignore[method-assign,assignment]
    random.seed(0)


def replace_files() -> None:
    sys.stdout = sys.stderr = output
    for owner in [builtins, io, _io, os]:
        replace(owner, "open", only_while_building(owner.open))
    for name in ["stat", "lstat", "listdir", "scandir"]:
        replace(os, name, only_while_building(getattr(os, name)))
    sys.meta_path.insert(sys.meta_path.index(PathFinder), LateImports())
    for name in LAZY_MODULES:
        importlib.import_module(name)
    for name in ENCODINGS:
        importlib.import_module(f"encodings.{name.replace('-', '_')}")


def replace_parameters() -> None:
    import mks_parameters
    from wit_world.imports import parameters

    def get(name: str) -> bytes | None:
        if building:
            raise RuntimeError("the top level runs during the build, without parameters: read them inside a function")
        return parameters.get(printable(name))

    replace(mks_parameters, "get", get)


def check_parameters_were_found(plugin: object) -> None:
    """The build has chosen the imports and exports of the component by the text of plugin.py."""
    if "mks_parameters" in sys.modules and not mks_project.READS_PARAMETERS:
        raise ImportError("the build can't tell that parameters are read. Add `import mks_parameters` to plugin.py")
    if mks_project.READS_PARAMETERS and hasattr(plugin, "check_parameters") != mks_project.EXPORTS_CHECK:
        raise ImportError("the build can't tell whether to export a check. Write `def check_parameters(` in plugin.py")


class Configured:
    """The export `configured`. A component has it only if plugin.py defines `check_parameters`."""

    def check(self) -> None:
        answer(sys.modules["plugin"].check_parameters)


def load(*required: str) -> Any:
    """Imports plugin.py, which must define the given names."""
    replace_clocks()
    replace_entropy()
    replace_files()
    if mks_project.READS_PARAMETERS:
        replace_parameters()
    plugin = importlib.import_module("plugin")
    check_parameters_were_found(plugin)
    if missing := [name for name in required if not hasattr(plugin, name)]:
        raise ImportError(f"plugin.py lacks {', '.join(missing)}. Add that, or correct the world in pyproject.toml")
    codecs.register(explain_late_encoding)
    # Otherwise a garbage collection in a call visits all objects of the snapshot, and the node must copy their pages.
    gc.collect()
    gc.freeze()
    return plugin


def as_bytes(what: str, value: object) -> bytes:
    """Checks a result of the plugin. With another type, the bindings would trap without a message."""
    if not isinstance(value, bytes | bytearray):
        raise TypeError(f"{what} must be bytes, not {type(value).__name__}")
    return bytes(value)


def sample(plugin: Any, seed: int) -> bytes | None:
    with call(seed):
        value = plugin.sample(seed) if hasattr(plugin, "sample") else None
        return None if value is None else as_bytes("the result of sample", value)
