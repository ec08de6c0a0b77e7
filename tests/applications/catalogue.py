"""Lists the applications of the campaign. project/applications_sim.py has their simulations."""

import re
from pathlib import Path
from typing import NamedTuple


class Application(NamedTuple):
    requirements: str  # The first one is the application itself.
    about: str
    preparation: tuple[str, ...] = ()  # the arguments of `python`, for each command before the search
    refusal: str = ""  # the words with which the simulator must refuse it
    repository: str = ""  # for an application that is not on PyPI; its version is a tag there
    worker: str = ""  # the row of the manual's table that has the command of its worker


def worker_command(queue):
    manual = (Path(__file__).parents[2] / "docs/simulate/programs.md").read_text()
    (command,) = re.findall(rf'^\| {queue} \| `"(.+?)"` \|', manual, re.MULTILINE)
    return command


FLASK, DJANGO = "flask==3.1.3", "django==6.1.4"
CERTIFICATES = ("-m trustme -q -k RSA -i api.test",)
TABLE = ("""-c 'import sqlite3; sqlite3.connect("shop.db").execute("create table items (name)")'""",)
SITE = (
    "-m wagtail.bin.wagtail start pages .",
    "manage.py migrate -v 0",
    "manage.py createsuperuser -v 0 --noinput --username ann --email ann@shop.test",
)
SHOP = (
    "-m django migrate -v 0 --settings oscar_site",
    "-m django createsuperuser -v 0 --settings oscar_site --noinput --username ann --email ann@shop.test",
)
HEALTHCHECKS = (
    "healthchecks==3.13 django==5.2.20 psycopg[binary]==3.3.11 aiosmtpd==1.4.6 django-compressor==4.6 "
    "django-stubs-ext==5.2.7 fido2==2.0.0 oncalendar==1.1 pycurl==7.49.1 pyjwt==2.10.1 pyotp==2.9.0 "
    "segno==1.6.6 statsd==4.0.1 whitenoise==6.11.0"
)
LINKDING = (
    "linkding==1.41.0 django==5.1.10 beautifulsoup4==4.12.3 bleach==6.1.0 bleach-allowlist==1.0.3 "
    "django-registration==3.4 django-widget-tweaks==1.5.0 djangorestframework==3.15.2 huey==2.5.1 "
    "markdown==3.7 mozilla-django-oidc==4.0.1 waybackpy==3.0.6"
)
LISTED = (
    Application("datasette==0.65.7", "`datasette serve`, with `own_packages`", TABLE),
    Application(f"wagtail==8.1.1 {DJANGO}", "a new site, with login and uploads", SITE),
    Application(
        HEALTHCHECKS,
        "its API and pings, on PostgreSQL with psycopg 3",
        repository="https://github.com/healthchecks/healthchecks",
    ),
    Application(
        LINKDING,
        "its API, on PostgreSQL",
        ("""-c 'import os; os.makedirs("data", exist_ok=True)'""",),
        repository="https://github.com/sissbruecker/linkding",
    ),
    Application("django-oscar==4.2.1 django==5.2.20 sorl-thumbnail==12.11.0", "a shop's dashboard", SHOP),
    Application(
        "sqlmodel==0.0.67 fastapi[standard]==0.170.9 psycopg[binary]==3.3.11", "`fastapi run`, on PostgreSQL"
    ),
    Application("hypercorn==0.18.0 quart==0.22.0", "Quart, with `--workers 0`"),
    Application(f"huey==3.6.0 {FLASK}", "Flask and the consumer on one host"),
    Application(
        f"django-tasks-db==0.13.0 {DJANGO}",
        "`runserver` and `db_worker` on one host",
        ("-m django migrate -v 0 --settings tasks_site",),
    ),
    Application("rq==3.1.0", "the manual's worker, on Redis", worker="RQ"),
    Application("celery==5.7.0", "the manual's worker, on Redis", worker="Celery"),
    Application(f"dbos==3.9.0 {FLASK}", "workflows on SQLite, with `own_packages`"),
    Application("ZEO==6.2", "`runzeo` and its clients, with `own_packages`"),
    Application("tornado==6.6.2", "its web server"),
    Application("grpclib==0.4.9", "its server and client"),
    Application(f"APScheduler==3.11.4 {FLASK}", "`BackgroundScheduler` in Flask"),
    Application("requests==2.34.2", "a session with HTTPS", CERTIFICATES),
    Application("stripe==17.2.0", "`StripeClient` with HTTPS", CERTIFICATES),
    Application("boto3==1.45.11", "the SQS client with HTTPS", CERTIFICATES),
    Application("openai==3.77.0", "the sync client with HTTPS", CERTIFICATES),
    Application("radicale==3.9.4", "the calendar server", refusal="calls os.symlink"),
    Application("distributed==2026.11.0", "dask's scheduler and worker"),
    Application("waitress==3.0.2", "Flask"),
)
APPLICATIONS = {each.requirements.partition("==")[0]: each for each in LISTED}
