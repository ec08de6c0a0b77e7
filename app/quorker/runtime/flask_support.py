"""Adapts an App to a Flask project.

This module never imports Flask, so other programs do not pay for it.
"""

from __future__ import annotations

import sys
from typing import Any, Final

EXTENSION: Final = "quorker"
"""The key of `flask_app.extensions` under which `init_flask` keeps its `PerProcessConnection`."""


def connect_in_app_context(app: object) -> None:
    """Open the connection of the App, if `init_flask` gave it to the current Flask app.

    Commands of the `flask` program have an application context, but no request that would open the
    connection. It is opened on demand, so that a command such as a migration needs no cluster.
    """
    flask: Any = sys.modules.get("flask")
    if hasattr(flask, "has_app_context") and flask.has_app_context():
        opener = flask.current_app.extensions.get(EXTENSION)
        if getattr(opener, "app", None) is app:
            opener.open()
