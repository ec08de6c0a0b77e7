"""A small Django project with background jobs."""
