"""Calls every HTTP route: the API, the pages of the dashboard, and the probes of the worker."""

import json
from typing import Final

from quorker_jepsen_like.rehearsal.aging import LOTS, new_batch
from quorker_jepsen_like.rehearsal.on_call import Operator, procedure

CHANGED: Final = '"changed": true'
BULK_CHANGES: Final = (
    ("cancel", "scheduled", "Deleted"),
    ("restore", "deleted", "Scheduled"),
    ("run", "scheduled", "Succeeded"),
    ("requeue", "succeeded", "Succeeded"),
    ("delete", "succeeded", "Deleted"),
)
"""Each action, with the state of a delayed job before and after it."""


@procedure(short=True)
async def probes(operator: Operator) -> None:
    worker = operator.cluster.worker_http
    await operator.request("GET /livez", server=worker)
    await operator.request("GET /readyz", server=worker)
    await operator.request("GET /metrics", server=worker, says="quorker_")


@procedure(short=True)
async def job_api(operator: Operator) -> None:
    call = operator.request
    past = operator.past
    await call("GET /api/v1/openapi.json", says="searchJobs")
    await call("GET /api/v1/jobs", q="task:resize", says='"task": "resize"')
    await call("GET /api/v1/jobs/{job_id}", job_id=past.finished[10], says='"result": 20')
    await call("GET /api/v1/counts", by="task", q="state:failed", says="reject")
    await call("GET /api/v1/retries", says='"jobs"')
    await call("GET /api/v1/retries/groups", says='"groups"')
    await call("GET /api/v1/events", task="deliver", says="deliver")
    await call("GET /api/v1/jobs/{job_id}/steps", job_id=past.workflows[0], says="send_invoice")
    lot = set(past.finished[5::LOTS])
    lines = (await call("GET /api/v1/jobs.jsonl", q="tag:lot-5")).text.splitlines()
    operator.check(sorted(json.loads(line)["id"] for line in lines) == sorted(lot), "the export is wrong")
    rows = (await call("GET /api/v1/jobs.csv", q="tag:lot-5")).text.splitlines()
    operator.check(len(rows) == 1 + len(lot), f"the table has {len(rows)} rows for {len(lot)} jobs")

    delayed = {"task": "send_welcome", "args": [1], "delay": "1d"}
    job_id = (await call("POST /api/v1/jobs", delayed)).json["id"]
    await call("POST /api/v1/jobs/{job_id}/edit", {"args": [2]}, job_id=job_id, says=CHANGED)
    await call("POST /api/v1/jobs/{job_id}/cancel", job_id=job_id, says=CHANGED)
    await call("POST /api/v1/jobs/{job_id}/restore", job_id=job_id, says=CHANGED)
    await call("POST /api/v1/jobs/{job_id}/requeue", job_id=job_id, says=CHANGED)
    await operator.wait_state(job_id, "Succeeded")
    await call("GET /api/v1/jobs/{job_id}/result", job_id=job_id, wait=30, says="welcome, 2")
    await call("DELETE /api/v1/jobs/{job_id}", job_id=job_id, says=CHANGED)

    workflow = (await call("POST /api/v1/jobs", {"task": "collect_payment", "args": [1]})).json["id"]
    await call("POST /api/v1/jobs/{job_id}/signals/{name}", 1200, job_id=workflow, name="paid")
    await operator.wait_state(workflow, "Succeeded")

    (job_id,) = (await call("POST /api/v1/jobs/bulk", {"jobs": [{**delayed, "tags": ["api"]}]})).json["ids"]
    routes = (
        *("POST /api/v1/jobs/cancel", "POST /api/v1/jobs/restore", "POST /api/v1/jobs/run"),
        *("POST /api/v1/jobs/requeue", "POST /api/v1/jobs/delete"),
    )
    for route, (_, before, after) in zip(routes, BULK_CHANGES, strict=True):
        await call(
            route, {"q": f"state:{before} task:send_welcome tag:api", "at_most": 1}, says='"changed": 1'
        )
        await operator.wait_state(job_id, after)


@procedure(short=True)
async def resource_api(operator: Operator) -> None:
    call = operator.request
    await call("GET /api/v1/tasks", says="resize")
    await call("GET /api/v1/tasks/{task}", task="resize", says=f'"total": {len(operator.past.finished)}')
    await call("GET /api/v1/batches", says="welcomes")
    await call("GET /api/v1/batches/{batch_id}", batch_id=operator.past.batch, says='"succeeded": 3')
    await call("GET /api/v1/locks", says='"locks"')
    await call("GET /api/v1/audit", says='"what"')

    await call("POST /api/v1/queues/{queue}/pause", queue="default", reason="stocktaking", says=CHANGED)
    await call("GET /api/v1/queues", says="stocktaking")
    await call("POST /api/v1/queues/{queue}/resume", queue="default", says=CHANGED)
    worker = (await call("GET /api/v1/workers")).json["workers"][0]["name"]
    await call("POST /api/v1/workers/{worker}/pause", worker=worker, says=CHANGED)
    await call("POST /api/v1/workers/{worker}/resume", worker=worker, says=CHANGED)

    await operator.app.schedules.aset("api", operator.app.tasks["send_welcome"].call(1), every="30d")
    await operator.cluster.wait_replicated()
    await call("GET /api/v1/recurring", says=f"report-{operator.past.customers - 1}")
    await call("POST /api/v1/recurring/{recurring_id}/pause", recurring_id="api", says=CHANGED)
    await call("POST /api/v1/recurring/{recurring_id}/resume", recurring_id="api", says=CHANGED)
    triggered = await call("POST /api/v1/recurring/{recurring_id}/trigger", recurring_id="api")
    await operator.wait_state(triggered.json["id"], "Succeeded")
    await call("DELETE /api/v1/recurring/{recurring_id}", recurring_id="api", says=CHANGED)

    await call("GET /api/v1/limits", says='"limits"')
    await call("GET /api/v1/limits/held", says='"keys"')
    await call("POST /api/v1/limits/rules/{name}", {"rate": "5/s"}, name="export/api", says=CHANGED)
    await call("GET /api/v1/limits/rules", says="export/api")
    await call("DELETE /api/v1/limits/rules/{name}", name="export/api", says=CHANGED)
    await call("POST /api/v1/tenants/{name}", {"weight": 5}, name="api", says=CHANGED)
    await call("GET /api/v1/tenants/{name}", name="api", says='"weight": 5')
    await call("GET /api/v1/tenants", says="customer-")
    await call("DELETE /api/v1/tenants/{name}", name="api", says=CHANGED)


@procedure(short=True)
async def cluster_api(operator: Operator) -> None:
    call = operator.request
    await call("GET /api/v1/health", says='"findings"')
    await call("POST /api/v1/store", {"max_jobs": 2_000_000})
    await call("GET /api/v1/store", says="2000000")
    await call("POST /api/v1/store", {"max_jobs": 1_000_000})
    await call("POST /api/v1/store/history", {"max_bytes": 2**34})
    await call("GET /api/v1/store/history", says=str(2**34))
    await call("POST /api/v1/store/history/forget-gaps", says='"missing": 0')
    await call("POST /api/v1/store/history/rules/queue/{name}", {"keep_ms": 3_600_000}, name="letters")
    await call("POST /api/v1/store/history/rules/task/{name}", {"keep_ms": 3_600_000}, name="ping")
    await call("GET /api/v1/store/history/rules", says="letters.*ping")
    await call("POST /api/v1/restore/resume", says=r'"queues": \[\]')
    await _check_backup(operator, (await call("POST /api/v1/cluster/backup")).body)

    await call("POST /api/v1/cluster/members/{member_id}", member_id=21, address=operator.cluster.hosts[8])
    await call("GET /api/v1/cluster", says="survives")
    await call("DELETE /api/v1/cluster/members/{member_id}", member_id=21, says=CHANGED)
    await call("POST /api/v1/cluster/members/{member_id}/lead", member_id=await _follower(operator))


async def _check_backup(operator: Operator, content: bytes) -> None:
    (operator.cluster.directory / "download.backup").write_bytes(content)
    await operator.run("quorker backup show download.backup", r"history +[\d,]{4,} finished jobs")


async def _follower(operator: Operator) -> int:
    leader = await operator.cluster.wait_leader()
    return next(node for node in operator.cluster.addresses if node != leader)


@procedure(short=True)
async def job_pages(operator: Operator) -> None:
    call = operator.request
    past = operator.past
    await call("GET /", says="default")
    await call("GET /static/{path}", path="dashboard.css", says="body")
    await call("GET /jobs", q="task:resize", says="resize")
    await call("GET /jobs/{job_id}", job_id=past.finished[10], says="Succeeded")
    await call("GET /jobs/{job_id}", job_id=past.large[0], says="mirror")
    await call("GET /retries")
    await call("GET /tasks", says="collect_payment")

    job_id = await operator.new_job("send_welcome", 1, "Scheduled", delay="1d")
    await call("GET /jobs/{job_id}/edit", job_id=job_id, says="args")
    await call("POST /jobs/{job_id}/edit", {"args": "[2]", "kwargs": "{}"}, job_id=job_id)
    await call("GET /jobs/{job_id}/{action}", job_id=job_id, action="cancel", says=r"send_welcome\(2\)")
    many = await operator.new_job("send_welcome", 1, "Scheduled", delay="1d", tags=["pages"])
    for action, before, after in BULK_CHANGES:
        await call("POST /jobs/{job_id}/{action}", job_id=job_id, action=action)
        search = f"state:{before} task:send_welcome tag:pages"
        form = (await call("GET /jobs/*/{action}", action=action, q=search, all=1)).hidden_fields
        await call("POST /jobs/*/{action}", form, action=action)
        await operator.wait_state(job_id, after)
        await operator.wait_state(many, after)

    workflow = (await operator.app.tasks["collect_payment"].aenqueue(1)).id
    await operator.cluster.wait_replicated()
    await call("GET /jobs/{job_id}/signal", job_id=workflow, says="value")
    await call("POST /jobs/{job_id}/signal", {"name": "paid", "value": "1200"}, job_id=workflow)
    await operator.wait_state(workflow, "Succeeded")
    step = (await operator.app.job(workflow).asteps())[0].place
    await call("GET /jobs/{job_id}/requeue-from", job_id=workflow, step=step, says="send_invoice")
    await call("POST /jobs/{job_id}/requeue-from", job_id=workflow, step=step)

    batch = await new_batch(operator.app, delay=86_400)
    await operator.cluster.wait_replicated()
    await call("GET /batches", says=batch)
    await call("GET /batches/{batch_id}/cancel", batch_id=batch)
    await call("POST /batches/{batch_id}/cancel", batch_id=batch)
    await call("GET /batches/{batch_id}", batch_id=batch, says="Deleted|deleted")


@procedure(short=True)
async def resource_pages(operator: Operator) -> None:
    call = operator.request
    await call("GET /queues/pause", name="default")
    await call("POST /queues/pause", {"name": "default", "reason": "inventory"})
    await call("GET /queues", says="inventory")
    await call("POST /queues/resume", {"name": "default"})
    worker = (await operator.app.workers.alist())[0].name
    await call("GET /workers/pause", name=worker)
    await call("POST /workers/pause", {"name": worker, "reason": "new kernel"})
    await call("GET /workers", name=worker, says="new kernel")
    await call("POST /workers/resume", {"name": worker})

    await operator.app.schedules.aset("pages", operator.app.tasks["send_welcome"].call(1), every="30d")
    await operator.cluster.wait_replicated()
    await call("GET /recurring/pause", name="pages")
    await call("POST /recurring/pause", {"name": "pages", "reason": "holidays"})
    await call("GET /recurring", name="pages", says="holidays")
    await call("POST /recurring/resume", {"name": "pages"})
    await call("POST /recurring/trigger", {"name": "pages"})
    await call("GET /recurring/remove", name="pages")
    await call("POST /recurring/remove", {"name": "pages"})

    await call("GET /tenants/rule", name="customer-7")
    await call("POST /tenants/rule", {"name": "a-page", "weight": "5"})
    await call("GET /tenants", says="a-page")
    await call("GET /tenants/reset", name="a-page")
    await call("POST /tenants/reset", name="a-page")
    await call("GET /limits/rule", name="export/customer-7")
    await call("POST /limits/rule", {"name": "export/a-page", "rate": "5/s"})
    await call("GET /limits", says="export/a-page")
    await call("GET /limits/reset", name="export/a-page")
    await call("POST /limits/reset", name="export/a-page")
    async with operator.app.lock("invoice:7"):
        await operator.cluster.wait_replicated()
        await call("GET /locks", says="invoice:7")
    await call("GET /audit", says="a-page")


@procedure(short=True)
async def cluster_pages(operator: Operator) -> None:
    call = operator.request
    cluster = operator.cluster
    await call("POST /store", {"max_lost_deliveries": "11"})
    await call("GET /store", says="11")
    await call("POST /store/history", {"max_bytes": "30000"})
    await call("GET /store/history/rule")
    await call("POST /store/history/rule", {"scope": "queue", "name": "parcels", "keep_ms": "12h"})
    await call("GET /store/history", says="parcels")
    await call("POST /store/history/reset", scope="queue", name="parcels")
    await call("POST /store/history/forget-gaps")
    await call("GET /restore/resume")
    await call("POST /restore/resume")
    await call("GET /cluster/backup")
    await _check_backup(operator, (await call("POST /cluster/backup")).body)

    await call("GET /cluster/{step}", step="add")
    await call("POST /cluster/{step}", {"member": 22, "address": cluster.hosts[8]}, step="add")
    await call("POST /cluster/{step}", {"member": 22}, step="remove")
    await call("POST /cluster/{step}", {"member": await _follower(operator)}, step="lead")
    await call("GET /cluster", says=cluster.addresses[1])
    await call("GET /timeline")
    await call("GET /log", member=await _follower(operator))
    await call("POST /logout")
    await call("GET /login", says="token")
    await call("POST /login", {"token": operator.browser.token})


@procedure()
async def upload_timeline(operator: Operator) -> None:
    await operator.run("quorker sim html --seed 1 --to run.html", "run.html")
    head = b'--edge\r\nContent-Disposition: form-data; name="file"; filename="run.html"\r\n\r\n'
    body = head + (operator.cluster.directory / "run.html").read_bytes() + b"\r\n--edge--\r\n"
    headers = {"Content-Type": "multipart/form-data; boundary=edge"}
    await operator.request("POST /timeline", body, headers=headers, says="run.html")
