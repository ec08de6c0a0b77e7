"""`first_users.py NAME` creates a user with an API key. It runs after the migrations."""

import sys
from pkgutil import resolve_name

from django.contrib.auth.models import User
from web_clients import API_KEY

user = User.objects.create(username="ann", email="ann@shop.test")
if sys.argv[1] == "healthchecks":
    models = resolve_name("hc.accounts.models")
    models.Profile.objects.create(user=user, check_limit=1000)
    models.Project.objects.create(owner=user, api_key=API_KEY, badge_key="made-up")
else:
    resolve_name("rest_framework.authtoken.models:Token").objects.create(user=user, key=API_KEY)
