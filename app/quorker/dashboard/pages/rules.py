"""Serves the page of the tenants, and the forms that change the rules of tenants and limit keys."""

import re
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

from starlette.responses import Response

from quorker.admin import rules
from quorker.admin.changes import page_of
from quorker.admin.kinds import Kind
from quorker.admin.parsing import argument
from quorker.admin.search_language import with_term
from quorker.dashboard.forms import Form, read_form, without_grouping
from quorker.dashboard.once import once
from quorker.dashboard.pages.rendering import ROWS, page, redirect
from quorker.dashboard.routing import SiteRequest, View, route
from quorker.records import Page
from quorker_core.errors import InvalidInput

LABELS: Final = {
    "weight": "Weight",
    "concurrency": "Jobs that may run at a time",
    "waiting_max": "Jobs that may wait",
    "rate": "Rate, such as 10/s or 1/30s",
    "burst": "Jobs that the rate lets start at once",
}


async def tenants(request: SiteRequest) -> Response:
    """Show the tenants by name, or the tenant that `name` selects."""
    if name := request.parameter("name"):
        rows = Page((await request.run(rules.tenant(name)),), "")
    else:
        rows = await request.run(rules.tenants_and_defaults(ROWS, request.parameter("start")))
    result = await result_of(request, rules.TENANT)
    return await page(request, "tenants.html", rows=rows, name=name, result=result, with_term=with_term)


async def result_of(request: SiteRequest, kind: Kind) -> str:
    """Return the message about the change that led to this page, or ""."""
    if request.parameter("done") == "set":
        why = await request.run(rules.why_unused(kind, request.parameter("name")))
        return f"The rule is set, but {why}." if why else "The rule is set."
    return "The rule is removed." if request.parameter("done") == "reset" else ""


async def show_form(
    kind: Kind, request: SiteRequest, entered: Mapping[str, str] | None = None, error: str = ""
) -> Response:
    """Show the form for the rule of a tenant or a limit key. After a failed submission, show the
    form again with the `entered` values and the `error`."""
    name = request.parameter("name")
    return await page(
        request,
        "rule.html",
        400 if error else 200,
        kind=kind,
        name=name,
        labels={each: LABELS[each] for each in rules.SETTINGS[kind] if each in LABELS},
        current=await request.run(rules.own_settings(kind, name)) if name else {},
        entered=entered or {},
        error=error,
    )


async def change(kind: Kind, request: SiteRequest) -> Response:
    """Change the settings whose fields differ from the rule, and remove those that were cleared."""
    form = await read_form(request)
    name = _name(request, form)
    try:
        if not name:
            raise InvalidInput(f"the name is blank: enter the name of a {kind.noun}")
        current = await request.run(rules.own_settings(kind, name))
        if current and _is_new(request):
            raise InvalidInput(
                f"a rule for the {kind.noun} {name!r} exists already: go back and change that rule in the "
                "list, or enter another name"
            )
        texts = _changed_texts(kind, form, current)
        settings = {each: argument(without_grouping(text)) for each, text in texts.items() if text}
        removed = [each for each in rules.REMOVABLE[kind] if texts.get(each) == ""]
        await request.run(rules.set_rule(request.actor, kind, name, settings, removed))
    except InvalidInput as error:
        return await show_form(kind, request, form, _with_label(str(error)))
    is_left = await request.run(rules.own_settings(kind, name))
    return redirect(request, kind.path, name=name, done="set" if is_left else "reset")


def _with_label(message: str) -> str:
    """Replace the name of a setting at the start of an error with the label of its field."""
    found = re.fullmatch(r"(\w+)=(.*?): (?:\w+: )?(.*)", message)
    labels = LABELS | {kind.noun: "Name" for kind in rules.SETTINGS}
    if not found or found[1] not in labels:
        return message
    return f'"{labels[found[1]]}" is {found[2]}: {found[3]}'


def _changed_texts(kind: Kind, form: Form, current: Mapping[str, object]) -> dict[str, str]:
    """Return the fields that the user has changed. A rate and its burst can only be set together.
    Raises `InvalidInput` if nothing was changed."""
    texts = {each: form[each].strip() for each in rules.SETTINGS[kind] if each in form}
    changed = {each: text for each, text in texts.items() if text != str(current.get(each, ""))}
    if not changed:
        raise InvalidInput("no setting was changed: fill in, change or clear a field")
    if texts.get("rate") and changed.keys() & {"rate", "burst"}:
        changed |= {"rate": texts["rate"], "burst": texts.get("burst", "")}
    return changed


async def confirm_reset(kind: Kind, request: SiteRequest) -> Response:
    """Ask for confirmation before a rule is removed, and list its settings."""
    name = request.parameter("name")
    current = await request.run(rules.own_settings(kind, name))
    return await page(request, "remove_rule.html", kind=kind, name=name, labels=LABELS, current=current)


async def reset(kind: Kind, request: SiteRequest) -> Response:
    """Remove the rule that the parameter `name` selects."""
    await request.run(rules.reset_rule(request.actor, kind, request.parameter("name")))
    return redirect(request, kind.path, done="reset")


def _is_new(request: SiteRequest) -> bool:
    """Return whether this is the form "New rule", which shows no existing rule."""
    return not request.parameter("name")


def _name(request: SiteRequest, form: Form) -> str:
    return request.parameter("name") or form["name"].strip()


def _once(view: Callable[[Kind, SiteRequest], Awaitable[Response]], kind: Kind) -> View:
    async def read_state(request: SiteRequest, form: Form) -> object:
        if _is_new(request):
            return {}
        try:
            return await request.run(rules.own_settings(kind, _name(request, form)))
        except InvalidInput:  # No rule has such a name, and the view says why.
            return {}

    return once(partial(view, kind), lambda request, form: page_of(kind, _name(request, form)), read_state)


ROUTES: Final = (
    route("/tenants", get=tenants),
    *(
        route(f"{kind.path}/rule", get=partial(show_form, kind), post=_once(change, kind))
        for kind in rules.SETTINGS
    ),
    *(
        route(f"{kind.path}/reset", get=partial(confirm_reset, kind), post=_once(reset, kind))
        for kind in rules.SETTINGS
    ),
)
