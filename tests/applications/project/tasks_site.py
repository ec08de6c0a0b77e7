"""Holds the settings of a Django project with django-tasks-db."""

SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF = "made-up", ["web"], "tasks_urls"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "django_tasks_db"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "tasks.db"}}
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
