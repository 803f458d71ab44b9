"""{name}: a data type (CRDT). Clients change values by operations, and nodes merge them. Here it is a set of words.

An exception refuses the operation or question, and the client gets its message.
"""

from mks_plugin import Context, Effect


def update(context: Context, state: bytes | None, op: bytes) -> Effect:
    """Returns the whole new state. Only here do random numbers and clocks differ from call to call."""
    match op.split():
        case [b"add", word]:
            return Effect(merge([state or b"", word]))
        case _:
            raise ValueError("write `add WORD`")


def merge(states: list[bytes]) -> bytes:
    """Must be commutative, associative and idempotent."""
    words = {word for state in states for word in state.split()}
    # Equal sets get equal bytes. If your states can't, add a function `meaning(state: bytes) -> bytes`.
    return b" ".join(sorted(words))


def query(state: bytes, question: bytes) -> bytes:
    match question:
        case b"":
            return state
        case b"count":
            return str(len(state.split())).encode()
        case _:
            raise ValueError("ask nothing, for all words, or `count`")


def sample(seed: int) -> bytes:
    """A typical operation, for the law check."""
    return f"add word-{seed % 5}".encode()
