"""Defines aliases of `Any` for values whose types only the user's code knows. All other values are
annotated with a real type, or with `object`."""

from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, TypeAlias, TypeVar

T = TypeVar("T")
UserFunction: TypeAlias = Callable[..., Any]
"""A function of the user, such as a task, a step or a hook. It may be an `async def`."""
Args: TypeAlias = Sequence[Any]
"""The positional arguments of a call to a `UserFunction`."""
Kwargs: TypeAlias = Mapping[str, Any]
"""The keyword arguments of a call to a `UserFunction`."""
Annotation: TypeAlias = Any
"""A class or another type annotation in the user's code, such as `Order` or `list[int] | None`."""
CoroutineOf: TypeAlias = Coroutine[Any, Any, T]
"""A coroutine that returns a `T`, on any event loop."""
Options: TypeAlias = dict[str, Any]
"""Keyword options by name, such as those of `@app.task`. Each name has a type of its own."""
