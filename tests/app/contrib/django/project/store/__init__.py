"""The Django project of the tests."""
