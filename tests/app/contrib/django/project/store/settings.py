import os

SECRET_KEY = "of the tests only"
DEBUG = True
ROOT_URLCONF = "store.urls"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
INSTALLED_APPS = ["quorker.contrib.django", "store"]
DATABASES = {
    name: {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{name}.sqlite3"}
    for name in ("default", "orders")
}
TASKS = {
    "default": {
        "BACKEND": "quorker.contrib.django.QuorkerBackend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {
            "app": "store.jobs:app",
            "open": lambda app: app.connect(os.environ.get("STORE_CLUSTER", "unix:nothing")),
            "timeout": 120,
        },
    }
}
