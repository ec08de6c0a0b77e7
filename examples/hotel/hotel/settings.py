"""The settings name the hosts web, db and cache, as they would under Docker Compose."""

SECRET_KEY = "for development only"
ALLOWED_HOSTS = ["web"]
ROOT_URLCONF = "hotel.urls"
TIME_ZONE = "UTC"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["quorker.contrib.django.outbox", "hotel"]

DATABASES = {
    "default": {"ENGINE": "django.db.backends.postgresql", "HOST": "db", "NAME": "hotel", "USER": "postgres"}
}
CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": "redis://cache"}}
