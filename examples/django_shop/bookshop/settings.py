"""The settings of the bookshop. It uses SQLite, or PostgreSQL if PGDATABASE is set."""

import os

SECRET_KEY = os.environ.get("SECRET_KEY", "for development only")
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
ROOT_URLCONF = "bookshop.urls"
TIME_ZONE = "UTC"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
EMAIL_BACKEND = "django.core.mail.backends.console.EmailBackend"

INSTALLED_APPS = ["quorker.contrib.django", "orders"]

if "PGDATABASE" in os.environ:  # the driver also reads PGHOST, PGPORT, PGUSER and PGPASSWORD
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
else:
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "bookshop.sqlite3"}
DATABASES = {"default": {**database, "CONN_MAX_AGE": 600}}

TASKS = {
    "default": {
        "BACKEND": "quorker.contrib.django.QuorkerBackend",
        "OPTIONS": {
            "app": "bookshop.jobs:app",
            # With QUORKER_ADDRESS, `connect` takes the address and the secret from the environment.
            "open": lambda app: (
                app.connect() if "QUORKER_ADDRESS" in os.environ else app.connect("127.0.0.1:7701")
            ),
            "timeout": 60,
        },
    }
}
