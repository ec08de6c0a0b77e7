"""Adds and lists items through the HTTP interface of each application."""

import requests

USER = ("ann", "made-up")
API_KEY = "x" * 32
TOKEN = {"Authorization": f"Token {API_KEY}"}
EVENT = "BEGIN:VCALENDAR\nVERSION:2.0\nPRODID:x\nBEGIN:VEVENT\nUID:{}\nDTSTART:20240101T100000Z\nEND:VEVENT\nEND:VCALENDAR\n"


def http(method, path, **named):
    reply = requests.request(method, f"http://web:8000{path}", allow_redirects=False, **named)
    reply.raise_for_status()
    return reply


def add_note(item):
    http("POST", f"/add/{item}")


def list_notes():
    return http("GET", "/list").text


def add_row(item):
    if not http("POST", "/shop/add?_json=1", json={"name": item}).json()["ok"]:
        raise OSError("Datasette has not added the row")


def list_rows():
    return http("GET", "/shop/items").text


def make_calendar():
    http("MKCALENDAR", "/ann/work/", auth=USER)
    return "/ann/work/"


def add_event(calendar, item):
    http("PUT", f"{calendar}{item}.ics", data=EVENT.format(item), auth=USER)


def list_events(calendar):
    return http("GET", calendar, auth=USER).text


def post_form(path, cookies, fields, **named):
    fields = {**fields, "csrfmiddlewaretoken": cookies["csrftoken"]}
    if not (reply := http("POST", path, data=fields, cookies=cookies, **named)).is_redirect:
        raise OSError("The server has not accepted the form")
    return dict(reply.cookies)


def log_in(page="/admin/login/"):
    cookies = dict(http("GET", page).cookies)
    return post_form(page, cookies, {"username": USER[0], "password": USER[1]})


def add_document(cookies, item):
    post_form("/admin/documents/add/", cookies, {"title": item}, files={"file": (f"{item}.txt", item)})


def list_documents(cookies):
    return http("GET", "/admin/documents/", cookies=cookies).text


def log_in_to_oscar():
    return log_in("/dashboard/login/")


def add_partner(cookies, item):
    post_form("/dashboard/partners/create/", cookies, {"name": item})


def list_partners(cookies):
    return http("GET", "/dashboard/partners/", cookies=cookies).text


def add_check(item):
    check = http("POST", "/api/v3/checks/", json={"name": item}, headers={"X-Api-Key": API_KEY}).json()
    http("GET", f"/ping/{check['uuid']}")


def list_checks():
    return http("GET", "/api/v3/checks/", headers={"X-Api-Key": API_KEY}).text


def add_bookmark(item):
    bookmark = {"url": f"http://news.test/{item}", "title": item, "tag_names": ["news"]}
    http("POST", "/api/bookmarks/?disable_scraping", json=bookmark, headers=TOKEN)


def list_bookmarks():
    return http("GET", "/api/bookmarks/", headers=TOKEN).text
