"""What programs, scripts and dashboards written for version 0.2.0 rely on.

    python api.py [SECTION ...]    exit code 0 when everything that 0.2.0 offered is still there
    python api.py make CHECKOUT    wrote api.json, once, from 0.2.0 and its documentation

The sections are in SECTIONS. `live` starts two members and a worker on free loopback ports. It
calls each HTTP route and each command that prints JSON, and compares the fields and their types.
"""

import contextlib
import functools
import importlib
import inspect
import io
import json
import os
import pkgutil
import re
import sys
import tempfile
from datetime import UTC, datetime, timedelta
from importlib import metadata
from pathlib import Path

sys.dont_write_bytecode = True

import common
from common import until

FILE = common.HERE / "api.json"
ANYWHERE = "*"
"""The module of a type that calls return. The reference names no module for it, so it may move."""
DOCUMENTED = {  # besides those of docs/reference.md; None: all that the module exports
    "quorker": None,
    "quorker.testing": (
        "AppUnderTest",
        "JobRow",
        "TestingStopped",
        "World",
        "Request",
        "Tried",
        "survives",
        "try_faults",
        "each_once",
        "at_least_once",
        "no_orphans",
        "in_order",
    ),
    "quorker.connection_context": ("ConnectionContext",),
    "quorker.contrib.django_workers": (),
    "quorker.contrib.dramatiq": None,
    "quorker.telemetry.tracing": ("Tracing",),
    "quorker.telemetry.opentelemetry_metrics": ("export_metrics",),
    "quorker_transport.memory_pauses": ("tune_gc",),
    "quorker_core.wire.disk.filesystem": ("SECTOR_BYTES", "FileSystem"),
    "quorker_sim": None,
    "quorker_sim.protocol": None,
    "quorker_sim.world.randomness": ("Stream",),
    "quorker_sim.campaign.shrink": ("describe", "shrink"),
    "quorker_sim.cases.scenario": ("parse",),
    "quorker_sim.experiments.figures": ("detection", "members_over_time", "overlaps", "searches", "sizes"),
    "quorker_sim.experiments.lease_skew": ("LeaseTime", "bound_ms", "measure"),
    "quorker_sim.mutants.catalogue": ("MUTANTS",),
    "quorker_sim.mutants.hunt": ("hunt",),
    "quorker_sim.mutants.mutant": ("planted",),
    "quorker_sim.stories.explain": ("explain",),
    "quorker_jepsen_like.real.run": (),
}
CORRECTIONS = {  # attributes that only a guide names, and words of the text that mean no attribute
    "Failure": ("message",),
    "Task": ("options",),
    "AsyncTask": ("options",),
    "PlainTask": ("options",),
    "OpenConnection": ("monitor",),
    "QuorkerBroker": ("client", "queues"),
    "QuorkerResults": ("client",),
    "QuorkerRateLimits": ("client",),
    "Service": ("world",),
}
PROTOCOLS = ("__call__", "__enter__", "__aenter__", "__iter__", "__len__")


# Names ------------------------------------------------------------------------------------------


def parameters(thing):
    """As in a signature: `name`, `name=` with a default, `name/` by position only, `*name` by keyword
    only, `*` and `**` for any others."""
    try:
        found = inspect.signature(thing).parameters.values() if callable(thing) else None
    except (TypeError, ValueError):
        return None
    forms = {0: "{}/", 1: "{}", 2: "*", 3: "*{}", 4: "**"}
    return (found and [forms[p.kind].format(p.name) + "=" * (p.default is not p.empty) for p in found]) or []


def accepts(old, new):
    """Whether each call that fitted the old parameters fits the new ones."""
    if not old or new is None:
        return not old and all(each.endswith("=") or each in ("*", "**", "self") for each in new or ())

    def named(found):
        return {each.strip("*/="): each for each in found if each not in ("*", "**")}

    def places(found):
        return [each for each in found if not each.startswith("*")]

    was, now = named(old), named(new)
    for before, after in zip(places(old), [*places(new), *[None] * len(old)]):
        if after is None and "*" not in new:
            return False
        if after and "/" not in before and before.strip("=") != after.strip("="):
            return False
        if after and before.endswith("=") and not after.endswith("="):
            return False
    for name, before in was.items():
        if before.startswith("*") and (("/" in now[name]) if name in now else "**" not in new):
            return False
        if name in now and before.endswith("=") and not now[name].endswith("="):
            return False
    moved = places(new)[: len(places(old))]
    is_open = all(each in new for each in ("*", "**") if each in old)
    return is_open and all(name in was or each.endswith("=") or each in moved for name, each in now.items())


def members(cls):
    """Methods with their parameters, and attributes."""
    found = {}
    for base in reversed(cls.__mro__):
        if not base.__module__.startswith("quorker"):
            continue
        assigned = re.findall(r"\bself\.(\w+)(?=[^=\n(]*\s=\s)", inspect.getsource(base))
        for name in [*vars(base), *inspect.get_annotations(base), *assigned]:
            if not name.startswith("_") or name in PROTOCOLS:
                value = inspect.getattr_static(cls, name, None)
                value = getattr(value, "__func__", value)
                found[name] = parameters(value) if inspect.isfunction(value) else None
    return found


def find(module, name):
    if module != ANYWHERE:
        return getattr(importlib.import_module(module), name)
    for package in ("quorker", "quorker_transport"):
        path = importlib.import_module(package).__path__
        for each in pkgutil.iter_modules(path, f"{package}."):
            importlib.import_module(each.name)
    importlib.import_module("quorker_transport.network.tls")
    places = [
        each for each in sorted(sys.modules, key=lambda m: (m.count("."), m)) if each.startswith("quorker")
    ]
    places.sort(key=lambda place: place.partition(".")[0] != "quorker")
    for place in places:
        thing = vars(sys.modules[place]).get(name)
        if inspect.isclass(thing) and thing.__module__.startswith(("quorker.", "quorker_transport.")):
            return thing
    raise AttributeError(name)


def describe(thing):
    if inspect.isclass(thing):
        bases = [base.__name__ for base in thing.__mro__[1:-1]] if issubclass(thing, BaseException) else []
        return {"call": parameters(thing), "members": members(thing), "bases": bases}
    is_object = type(thing).__module__.startswith("quorker")
    return {"call": parameters(thing), "members": members(type(thing)) if is_object else {}, "bases": []}


def documented_names(checkout):
    """Each name with the text that documents it."""
    files = [checkout / "README.md", checkout / "CHANGELOG.md", *checkout.glob("docs/*.md")]
    files += [*checkout.glob("notebooks/*.ipynb"), *checkout.glob("examples/**/*.py")]
    guides = "\n".join(path.read_text() for path in files if path.name != "reference.md")
    used = " ".join(re.findall(r"(?:\.|def )(\w+)", guides)) + " ".join(
        ["", *re.findall(r"    (\w+) = ", guides)]
    )
    found = {
        (module, name): used
        for module, names in DOCUMENTED.items()
        for name in (importlib.import_module(module).__all__ if names is None else names or ("__name__",))
    }
    reference, sections = (checkout / "docs/reference.md").read_text(), {}
    for chapter in reference.split("\n## ")[1:]:
        title = re.match(r"`(quorker[\w.]*)`\n", chapter)
        for section in chapter.split("\n### ")[1:]:
            name, base = re.match(r"(\w+)(?: \((\w+)\))?", section).groups()
            known = [module for module, each in found if each == name and module.startswith("quorker.")]
            code = " ".join(re.findall(r"```.*?```|`.*?`", section, re.DOTALL))
            sections[name] = (title[1] if title else known[0] if known else ANYWHERE), code, base
            found[sections[name][0], name] = code
    for name, (module, code, base) in sections.items():
        found[module, name] += (
            " " + sections.get(base or {"AsyncTask": "Task", "PlainTask": "Task"}.get(name), "  ")[1]
        )
    for name, module, text in re.findall(
        r"^\| `(\w+)` \| `(quorker[\w.]*)` \| (.*)", reference, re.MULTILINE
    ):
        found[module, name] = text
        if ("quorker", name) in found:
            found["quorker", name] = text
    del found[ANYWHERE, "WorkerHooks"]  # its methods are those of App
    return found


def make_names(checkout):
    found = {}
    for (module, name), text in documented_names(checkout).items():
        told = describe(find(module, name))
        words = (set(re.findall(r"\w+", text)) | set(PROTOCOLS)) ^ set(CORRECTIONS.get(name, ()))
        told["members"] = {each: call for each, call in told["members"].items() if each in words}
        if not is_made_by_users(module, name, find(module, name)):
            told["call"] = None
        found[f"{module}:{name}"] = told
    return found


def is_made_by_users(module, name, thing):
    made = (
        "App",
        "Retry",
        "Limit",
        "Rate",
        "Filter",
        "JobLogHandler",
        "TlsPaths",
        "Tracing",
        "PerProcessConnection",
    )
    return not inspect.isclass(thing) or name in made or module == "quorker.contrib.dramatiq"


def check_names(old):
    for full, was in old.items():
        try:
            now = describe(find(*full.split(":")))
        except (ImportError, AttributeError) as error:
            yield f"{full} is gone: {error}"
            continue
        if was["call"] is not None and not accepts(was["call"], now["call"]):
            yield f"{full} took {was['call']}, and takes {now['call']}"
        yield from (f"{full} is no longer a {base}" for base in was["bases"] if base not in now["bases"])
        for name, call in was["members"].items():
            if name not in now["members"]:
                yield f"{full}.{name} is gone"
            elif call is not None and not accepts(call, now["members"][name]):
                yield f"{full}.{name} took {call}, and takes {now['members'][name]}"


# Keywords, which signatures show only as ** ------------------------------------------------------


def keyword_calls():
    """For each function: how to call it, and a call with each keyword."""
    from quorker import App, Filter, Limit, Rate, Retry

    app, later = App("keywords"), datetime(2057, 1, 1, tzinfo=UTC)
    values = {
        "queue": "mail",
        "priority": 5,
        "timeout": timedelta(minutes=1),
        "retry": Retry(max=1),
        "unique": "k:{n}",
        "retention": {"Succeeded": 60, "Failed": 60, "Deleted": 60},
        "unique_for": 60,
        "unique_while": "queued",
        "concurrency": Limit(2, key="{n}", group="g"),
        "mutex": True,
        "rate": Rate(2, per=60, burst=2, key="{n}"),
        "expires": later,
        "name": "other",
        "runs_in": "thread",
        "hide": ["n"],
        "filters": [Filter()],
        "every": 60,
        "tz": "Europe/Berlin",
        "misfire": "skip",
        "grace": 5,
        "tags": ["t"],
        "headers": {"h": "v"},
        "delay": 1,
        "at": later,
        "on": "any",
        "enqueue_timeout": 5,
        "state": ["Failed"],
        "task": "a*",
        "tag": "t",
        "error": "e",
        "where": {"n": 1},
        "created": (later, None),
        "changed": (None, later),
        "longer": 60,
        **dict.fromkeys(("days", "hours", "minutes", "seconds", "milliseconds"), 1),
    }
    needs = {"unique_for": "unique", "unique_while": "unique", "on": "after", "grace": "misfire"}

    def work(n=1):
        return n

    def timing(options):
        return None if "every" in options else "0 3 * * *"

    task = app.task(work)
    with app.testing() as quorker:
        with app.batch("open") as batch:
            values |= {"after": task.using(batch=batch).enqueue(), "batch": batch}
        calls = {
            "app.task": lambda **options: App("other").task(**options)(work),
            "app.recurring": lambda **options: App("other").recurring(timing(options), **options)(work),
            "task.using": lambda **options: task.using(**options).enqueue(1),
            "app.schedules.set": lambda **options: app.schedules.set(
                "s", task.call(), cron=timing(options), **options
            ),
            "app.monitoring.jobs": app.monitoring.jobs,
            "quorker.advance": quorker.advance,
        }
        yield calls, lambda key: {each: values[each] for each in (key, needs.get(key, key))}


def make_keywords(checkout):
    rows = re.findall(
        r"^\| `(\w+)`: .*? \| ([a-z, ]+) \|", (checkout / "docs/reference.md").read_text(), re.MULTILINE
    )
    found = {
        function: [name for name, places in rows if function.partition(".")[2] in places.split(", ")]
        for function in ("app.task", "app.recurring", "task.using")
    }
    return found | {
        "app.schedules.set": ["every", "tz", "misfire", "grace"],
        "app.monitoring.jobs": [
            "state",
            "task",
            "queue",
            "tag",
            "error",
            "where",
            "created",
            "changed",
            "longer",
        ],
        "quorker.advance": ["days", "hours", "minutes", "seconds", "milliseconds"],
    }


def check_keywords(old):
    lines = []
    for calls, options in keyword_calls():
        for function, keys in old.items():
            for key in keys:
                try:
                    calls[function](**options(key))
                except Exception as error:
                    lines.append(f"{function}({key}=...) raises {type(error).__name__}: {error}")
    return lines


# Commands, variables and configuration ------------------------------------------------------------


@functools.cache
def program():
    (entry,) = metadata.entry_points(group="console_scripts", name="quorker")
    return entry.load()


def command(*words):
    """The exit code, output and errors of `quorker`, run in this process."""
    output, errors, arguments = io.StringIO(), io.StringIO(), sys.argv
    sys.argv = ["quorker", *words]
    try:
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(errors):
            code = program()()
    except SystemExit as end:
        code = end.code
    finally:
        sys.argv = arguments
    return code or 0, output.getvalue(), errors.getvalue()


def help_of(words):
    """The flags, variables and choices that the help names, and the commands below it."""
    code, text, _ = command(*words, "--help")
    if code or not re.search(rf"(?i)usage: {' '.join(['quorker', *words])}\b", text):
        return None, []
    rows = re.findall(r"^│ \*?\s*((?:[A-Z][A-Z_-]* +|--?[a-z][a-z-]* +)+)(.*)", text, re.MULTILINE)
    found = {flag for names, _ in rows for flag in names.split() if flag.startswith("-")}
    for names, rest in rows:
        flag = max(names.split(), key=lambda each: (each.startswith("--"), -names.index(each)))
        found |= {
            f"{flag} from {name}" for name in re.findall(r"QUORKER_[A-Z_]+", rest.partition("[env var")[2])
        }
        for choices in re.findall(r"\[choices: (.*?)\]", rest):
            found |= {f"{flag} {choice}" for choice in choices.split(", ")}
    listed = text.partition("Commands ─")[2].partition("╰")[0]
    return sorted(found), re.findall(r"^│ ([a-z][a-z-]*)\s", listed, re.MULTILINE)


def make_commands(checkout, words=()):
    flags, below = help_of(words)
    found = {" ".join(words): flags}
    for word in below:
        found |= make_commands(checkout, (*words, word))
    return found


def check_commands(old):
    for line, was in old.items():
        now, _ = help_of(line.split())
        if now is None:
            yield f"`quorker {line}` is gone"
        else:
            yield from (f"`quorker {line}` no longer has {each}" for each in was if each not in now)


READERS = {
    "client": ("status", "--address", "unix:none"),
    "node": ("node",),
    "worker": ("worker", "none:app"),
}


def refusal(table, *keys):
    """What a command says about a file with these keys and an unknown one. It starts nothing."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "quorker.toml")
        path.write_text("\n".join([f"[{table}]", *(f'{key} = "1"' for key in (*keys, "zzzz"))]))
        return command(*READERS[table], "--config", str(path))[2].replace(folder, "")


def make_config(checkout):
    commands = json.loads(FILE.read_text())["commands"]
    found = {}
    for table, (name, *_) in READERS.items():
        flags = {"--app", *(flag for flag in commands[name] if re.fullmatch(r"--(?!no-)[a-z-]+", flag))}
        keys = sorted(flag[2:].replace("-", "_") for flag in flags)
        found[table] = [key for key in keys if refusal(table, key) == refusal(table)]
    return found


def check_config(old):
    for table, keys in old.items():
        usual = refusal(table)
        if "zzzz" not in usual:
            yield f"an unknown key in [{table}] is no longer named in an error: {usual}"
        yield from (
            f"[{table}] of quorker.toml no longer has {key}" for key in keys if refusal(table, key) != usual
        )


# The package --------------------------------------------------------------------------------------


def package():
    found = metadata.distribution("quorker")
    scenario = json.loads(command("sim", "keys", "-o", "json")[1])["sections"]
    from quorker.contrib.dramatiq import QuorkerBroker

    options = {"cluster": "cluster=a", "secret_file": "secret_file=a"}
    options["tls_certificate, tls_key, tls_authority"] = "tls_certificate=a&tls_key=a&tls_authority=a"
    taken = []
    for names, query in options.items():
        with contextlib.suppress(ValueError):
            QuorkerBroker(f"quorker://127.0.0.1:1,127.0.0.1:2?{query}", middleware=[])  # does not connect
            taken.append(names)
    return {
        "extras": sorted(found.metadata.get_all("Provides-Extra")),
        "entry points": sorted(f"{each.group}: {each.name}" for each in found.entry_points),
        "options of quorker:// URLs": taken,
        "keys of scenarios": sorted(
            {f"{part['title']}: {row[0]}" for part in scenario for row in part["rows"]}
        ),
    }


def make_package(checkout):
    found = package()
    return found | {"extras": [each for each in found["extras"] if each not in ("bench", "lint", "test")]}


def missing(old, now):
    for where, facts in old.items():
        if where not in now:
            yield f"{where}: is gone"
        else:
            yield from (f"{where}: no longer has {each}" for each in facts if each not in now[where])


def check_package(old):
    return missing(old, package())


# A running cluster --------------------------------------------------------------------------------

TASKS = """
import logging
import trio
from quorker import NO_RETRY, App, Limit, current_job

app = App("api")


@app.recurring("0 3 29 2 *", id="declared", args=[1])
@app.task
async def give(value=None):
    logging.getLogger("api").warning("a line of a job")
    current_job.log("a line")
    current_job.progress(1, 2, "halfway")
    return value


@app.task(retry=NO_RETRY)
async def fail():
    raise ValueError("no way")


@app.task(concurrency=Limit(1))
async def hold():
    await trio.sleep_forever()
"""
KINDS = {bool: "boolean", int: "number", float: "number", str: "string", list: "list", dict: "object"}
OF_JOBS = ("args", "kwargs", "result", "headers", "parameters", "weights", "slots_by_queue")


def fields(value, path=""):
    """Each field with its type, such as `.jobs[].id string`. Null tells only that it is there."""
    found = {path or "."}
    if value is not None:
        found.add(f"{path or '.'} {KINDS[type(value)]}")
    if path.rpartition(".")[2] in OF_JOBS:
        return found
    if isinstance(value, dict):
        return found.union(*(fields(each, f"{path}.{key}") for key, each in value.items()))
    return found.union(*(fields(each, f"{path}[]") for each in value)) if isinstance(value, list) else found


def metrics(text):
    """Each metric with its type, and with each of its labels."""
    kinds = dict(re.findall(r"^# TYPE (\S+) (\S+)", text, re.MULTILINE))
    found = {f"{name} {kind}" for name, kind in kinds.items()}
    for name, labels in re.findall(r"^(\w+)\{(.*)\} ", text, re.MULTILINE):
        name = name if name in kinds else name.rpartition("_")[0]
        for label, value in re.findall(r'(\w+)="(.*?)"', labels):
            found.add(
                f"{name} {label}" + (f"={value}" if label in ("state", "reason", "kind", "limit") else "")
            )
    return {each for each in found if not each.endswith(" le")}


def described(openapi):
    """What a request may hold, by the description of the API."""
    for path, methods in openapi["paths"].items():
        for method, told in methods.items():
            found = {f"operationId {told['operationId']}"}
            found |= {f"{each['in']} {each['name']}" for each in told.get("parameters", ())}
            if (
                schema := told.get("requestBody", {})
                .get("content", {})
                .get("application/json", {})
                .get("schema")
            ):
                schema = (
                    openapi["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
                    if "$ref" in schema
                    else schema
                )
                found |= {f"body {name}" for name in schema["properties"]}
            yield f"openapi.json: {method.upper()} {path}", found


@contextlib.contextmanager
def cluster(root):
    """Member 1 reads the environment, member 2 flags, and the worker and the commands a file."""
    first, second, site, of_member, of_worker, of_client = common.free_addresses(6)
    (root / "api_tasks.py").write_text(TASKS)
    (root / "key").write_text("a secret of the check of the API")
    (root / "key").chmod(0o600)
    reach = f'address = ["{first}"]\nsecret_file = "key"\ncluster = "api"\n'
    worker = f'app = "api_tasks:app"\nworkers = 4\nhttp = "{of_worker}"\nlog_format = "json"\nshutdown_timeout = 0\n'
    (root / "settings.toml").write_text(
        f'[client]\n{reach}timeout = 60\noutput = "json"\n[worker]\n{reach}{worker}'
    )
    variables = {"ID": "1", "DATA": "n1", "LISTEN": first, "CLUSTER": "api", "SECRET_FILE": "key"}
    variables |= {"HTTP": of_member, "DASHBOARD": site, "ELECTION_TIMEOUT": "2"}
    joining = ["--id", "2", "--data", "n2", "--listen", second, "--join", first, "--secret-file", "key"]
    started = [
        common.start(root, "n1", "node", env=os.environ | {f"QUORKER_{k}": v for k, v in variables.items()})
    ]
    try:
        until(lambda: common.answers(f"http://{of_member}/readyz"), "member 1")
        started.append(
            common.start(root, "n2", "node", "--cluster", "api", "--election-timeout", "2", *joining)
        )
        started.append(common.start(root, "worker", "worker", "--config", "settings.toml"))
        until(lambda: common.answers(f"http://{of_worker}/readyz"), "the worker")
        sys.path.insert(0, str(root))
        tasks = importlib.import_module("api_tasks")
        variables = {
            "QUORKER_ADDRESS": first,
            "QUORKER_SECRET_FILE": str(root / "key"),
            "QUORKER_CLUSTER": "api",
        }
        os.environ.update(variables)
        with tasks.app.connect(http=of_client), tasks.app.lock("a lock", ttl=3600):
            for name in variables:
                del os.environ[name]
            yield (
                tasks,
                second,
                f"http://{site}/api/v1",
                {"member": of_member, "worker": of_worker, "client": of_client},
            )
    finally:
        common.stop(started[::-1])


def live():
    found = {}
    with tempfile.TemporaryDirectory() as folder, cluster(Path(folder)) as (tasks, second, api, probes):
        root, app = Path(folder), tasks.app

        def note(where, facts):
            found[where] = sorted({*found.get(where, ()), *facts})

        def call(route, body=None, query="", **names):
            method, path = route.split()
            status, text = common.request(api + path.format(**names) + query, method, body)
            value = text.partition("\n")[0] if path.endswith("jsonl") else text
            if path.endswith("csv"):
                note(
                    route,
                    [
                        f"column {n}: {name}"
                        for n, name in enumerate(text.lstrip("\ufeff").splitlines()[0].split(","))
                    ],
                )
                return None
            value = json.loads(value)
            code = [f"code {value['error']['code']}"] if status >= 400 else []
            note(
                route + (f", {status}" if status >= 400 else ""), [f"status {status}", *code, *fields(value)]
            )
            return value

        def run(name, *words):
            code, output, _ = command(*name.split(), *words, "--config", str(root / "settings.toml"))
            note(
                f"`quorker {name} -o json`",
                [f"exit code {code}", *(fields(json.loads(output)) if output else ())],
            )

        done, failed = tasks.give.using(tags=["t"], unique="u", timeout=60).enqueue(1), tasks.fail.enqueue()
        running, _ = tasks.hold.enqueue(), tasks.hold.enqueue()
        awaiting = failed.then(tasks.give.call())
        with app.batch("b", then=tasks.give) as batch:
            tasks.give.using(batch=batch, delay=3600).enqueue()
        later = [tasks.give.using(delay=3600, tags=[f"later{n}"]).enqueue() for n in range(9)]
        until(
            lambda: (failed.state(), running.state()) == ("Failed", "Processing") and done.log().lines, "jobs"
        )

        openapi = json.loads(common.request(f"{api}/openapi.json")[1])
        for where, facts in described(openapi):
            note(where, facts)
        new = {
            "task": "give",
            "args": [1],
            "kwargs": {},
            "queue": "other",
            "priority": 1,
            "timeout": 5,
            "retries": 1,
        }
        call("POST /jobs", new | {"tags": ["t"], "hide": ["value"], "unchecked": True, "delay": 3600})
        call("POST /jobs", {"task": "give", "at": "2057-01-01T00:00:00+00:00"})
        call("POST /jobs", {"task": "give", "after": failed.id})
        call("POST /jobs", {"task": 7})
        for job in (done, failed, running, awaiting):
            call("GET /jobs/{job_id}", job_id=job.id)
            call("GET /jobs/{job_id}/result", query="?wait=0", job_id=job.id)
        call("GET /jobs/{job_id}", job_id="none")
        call("POST /jobs/{job_id}/cancel", job_id=done.id)
        for route in ("GET /jobs", "GET /jobs.csv", "GET /jobs.jsonl"):
            call(route, query="?q=task:give+state:succeeded+tag:t+queue:default+args[0]:1+after:2h")
        call("GET /jobs", query="?q=state:failed+error:valueerror&limit=10")
        for by in ("state", "task", "queue", "tag", "error"):
            call("GET /counts", query=f"?by={by}")
        call("POST /jobs/{job_id}/edit", {"args": [2], "kwargs": {}}, job_id=later[0].id)
        with common.HTTP.open(f"{api}/events?task=give", timeout=60) as events:
            call("POST /jobs/{job_id}/requeue", job_id=later[0].id)
            lines = []
            while not lines or not lines[-1].startswith("data:"):
                lines.append(events.readline().decode().strip())
        event = json.loads(lines[-1][5:]) | {"data": {}}  # what it has depends on the moment
        note("GET /events", [*fields(event), *(each for each in lines if each.startswith("event:"))])
        note("GET /events", [each.partition(":")[0] for each in lines if each])
        call("POST /jobs/{job_id}/cancel", job_id=later[1].id)
        call("DELETE /jobs/{job_id}", job_id=later[2].id)
        for n, (action, state) in {
            3: ("run", "scheduled"),
            4: ("cancel", "scheduled"),
            5: ("delete", "succeeded"),
            1: ("requeue", "deleted"),
        }.items():
            call(f"POST /jobs/{action}", {"q": f"tag:later{n} state:{state}", "at_most": 5})
        call("POST /recurring/{recurring_id}/trigger", recurring_id="declared")
        worker = call("GET /workers")["workers"][0]["name"]
        for path, name in {
            "/queues/{queue}": "other",
            "/recurring/{recurring_id}": "declared",
            "/workers/{worker}": worker,
        }.items():
            names = dict.fromkeys(("queue", "recurring_id", "worker"), name)
            call(f"POST {path}/pause", query="?reason=why", **names)
            call(f"GET /{path.split('/')[1]}")
            call(f"POST {path}/resume", **names)
        for route in ("GET /recurring", "GET /limits", "GET /locks", "GET /batches/{batch_id}"):
            call(route, batch_id=batch.id)

        run("job enqueue", "give", "1", "--wait", "60")
        run("job enqueue", "give", "--delay", "1h")
        run("job show", done.id, failed.id, running.id, awaiting.id)
        run("job log", done.id)
        run("task show", "give")
        run("batch show", batch.id), run("batch jobs", batch.id)
        run("cron show", "declared"), run("cron next", "declared"), run("cron trigger", "declared")
        for kind, name in {"queue": "other", "cron": "declared", "server": worker}.items():
            run(f"{kind} pause", name), run(f"{kind} ls"), run(f"{kind} resume", name)
        for name in ("job ls", "batch ls", "task ls", "lock ls", "limit ls", "store show"):
            run(name)
        for n, verb in enumerate(("requeue", "cancel", "delete"), 6):
            run(f"job {verb}", later[n].id)
        run("job show", "none"), run("job enqueue", "give", "--priority", "1000"), run("job cancel", done.id)
        run("queue purge", "other", "--state", "scheduled", "--yes"), run("batch cancel", batch.id, "--yes")
        (
            run("store set", "--max-lost", "5"),
            run("backup", str(root / "b")),
            run("backup show", str(root / "b")),
        )
        for verb in ("hold", "release", "status", "finish"):
            run(f"upgrade {verb}")
        call("DELETE /recurring/{recurring_id}", recurring_id="declared")

        call("POST /cluster/members/{member_id}", query=f"?address={second}", member_id=2)
        until(
            lambda: [each["role"] for each in call("GET /cluster")["members"]] == ["leader", "voter"],
            "a vote",
        )
        run("status"), run("member ls"), run("member update", f"2={second}")
        for who, address in probes.items():
            note(f"metrics of a {who}", metrics(common.request(f"http://{address}/metrics")[1]))
            note(
                f"probes of a {who}",
                [path for path in ("/livez", "/readyz") if common.answers(f"http://{address}{path}")],
            )
        call("POST /cluster/members/{member_id}/lead", member_id=2)
        run("member lead", "1")
        call("DELETE /cluster/members/{member_id}", member_id=2)
        lines = [
            json.loads(line)
            for line in (root / "worker.log").read_text().splitlines()
            if "a line of a job" in line
        ]
        note("--log-format json", fields(lines[0]))
    return found


def make_live(checkout):
    found = live()
    routes = {where.partition(": ")[2] for where in found if where.startswith("openapi.json")}
    assert routes <= found.keys(), routes - found.keys()
    named = set(
        re.findall(
            r"`((?:quorker|messaging)_(?!destination)\w+)`", (checkout / "docs/monitoring.md").read_text()
        )
    )
    seen = {
        fact.split()[0] for where, facts in found.items() if where.startswith("metrics") for fact in facts
    }
    assert named == seen, named ^ seen
    return found


def check_live(old):
    return missing(old, live())


SECTIONS = {
    "names": (make_names, check_names),
    "keywords": (make_keywords, check_keywords),
    "commands": (make_commands, check_commands),
    "config": (make_config, check_config),
    "package": (make_package, check_package),
    "live": (make_live, check_live),
}


def save(found):
    """One line for each name, command or route."""
    rows = {
        name: ",\n".join(f"{json.dumps(k)}:{json.dumps(v)}" for k, v in each.items())
        for name, each in found.items()
    }
    FILE.write_text("{\n" + ",\n".join(f'"{name}":{{\n{text}\n}}' for name, text in rows.items()) + "\n}\n")


def main(words):
    os.environ |= {"COLUMNS": "1000", "NO_COLOR": "1"}
    if "DJANGO_SETTINGS_MODULE" not in os.environ:
        importlib.import_module("django.conf").settings.configure(SECRET_KEY="api")
    if words[:1] == ["make"]:
        found = json.loads(FILE.read_text()) if FILE.exists() else {}
        for name in words[2:] or SECTIONS:
            found[name] = SECTIONS[name][0](Path(words[1]))
            save(found)
        return 0
    old, lines = json.loads(FILE.read_text()), []
    for name in words or SECTIONS:
        try:
            for line in SECTIONS[name][1](old[name]):
                lines.append(line)
        except Exception as error:
            lines.append(f"the section {name} stops with {type(error).__name__}: {error}")
    print(
        *lines,
        f"{len(lines)} differences to 0.2.0" if lines else "everything that 0.2.0 offered is still there",
        sep="\n",
    )
    return int(bool(lines))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
