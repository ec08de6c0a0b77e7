"""Moves the shop of tests/applications to PostgreSQL."""

from importlib import import_module

from oscar.core import loading
from oscar_site import *

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "db",
        "NAME": "postgres",
        "USER": "postgres",
        "ATOMIC_REQUESTS": True,
    }
}
AUTHENTICATION_BACKENDS = ["oscar.apps.customer.auth_backends.EmailBackend"]
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
EMAIL_BACKEND = "django.core.mail.backends.dummy.EmailBackend"


def import_if_present(name, _classes):
    try:
        return import_module(name)
    except ModuleNotFoundError:
        return None


# Oscar's own function counts the frames of a traceback, so quorker 0.7.0 cannot start it.
loading._import_module = import_if_present
