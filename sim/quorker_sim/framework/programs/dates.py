"""Makes `datetime.now` follow the simulated clock in the user's modules.

The class is immutable and reads the clock in C. So those modules get a stand-in for the class,
which makes and recognizes real instances. Libraries keep the real class.
"""

from __future__ import annotations

import datetime
import time
from types import ModuleType
from typing import Any, Final

REAL: Final = datetime.datetime


class _LikeReal(type):
    def __call__(cls, *args: Any, **named: Any) -> Any:
        return REAL(*args, **named) if cls is _Datetime else super().__call__(*args, **named)

    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, REAL) if cls is _Datetime else super().__instancecheck__(instance)


class _Datetime(datetime.datetime, metaclass=_LikeReal):
    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> Any:
        return REAL.fromtimestamp(time.time(), tz)

    @classmethod
    def utcnow(cls) -> Any:
        return cls.now(datetime.UTC).replace(tzinfo=None)

    @classmethod
    def today(cls) -> Any:
        return cls.now()

    @classmethod
    def __get_pydantic_core_schema__(cls, _: object, handler: Any) -> Any:
        """Let pydantic accept this class in an annotation that is evaluated during a run."""
        return handler(REAL)


_module = ModuleType(datetime.__name__)
vars(_module).update(vars(datetime), datetime=_Datetime)
STAND_INS: Final = ((REAL, _Datetime), (datetime, _module))
