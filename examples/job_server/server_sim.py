"""Runs two job servers beside three members, under faults.

quorker sim test server_sim.py                          # passes
quorker sim test server_sim.py:early_acknowledgement    # finds a lost job
quorker sim test server_sim.py:late_write               # finds a job that succeeds twice
quorker sim test server_sim.py:double_report            # finds a recurring job that fires twice
"""

from server import app, submit

from quorker_sim import Programs, Simulation, Workload
from quorker_transport.hangfire_api.storage import StorageConnection


async def upload(name):
    async with app.connect("members:7701") as opened:
        return await submit(StorageConnection(opened.connection), "resize", name.encode())


async def succeeded_jobs():
    async with app.connect("members:7701") as opened:
        monitoring = StorageConnection(opened.connection, "linearizable").monitoring
        return [await monitoring.job_details(row["id"]) for row in await monitoring.succeeded_jobs(0, 100)]


class Uploads(Workload):
    requests = 8

    def request(self, client, draw):
        yield client.call(upload, f"{draw.below(1000)}.png")

    def check(self, client):
        call = yield client.call(succeeded_jobs)
        reports = {}
        for job in call.value:
            states = [state["name"] for state in job["history"]]
            assert states.count("Succeeded") == 1, f"job {job['id']} has succeeded twice"
            if job["task"] == "report":
                first = reports.setdefault(job["args"], job["id"])
                assert first == job["id"], f"the jobs {first} and {job['id']} are the same report"


def two_servers(program):
    return Simulation(Programs({"a": program, "b": program}, app=app, runs_in="trio"), Uploads)


simulation = two_servers("server.py members:7701")
early_acknowledgement = two_servers("mistakes:early_acknowledgement")
late_write = two_servers("mistakes:late_write")
double_report = two_servers("mistakes:double_report")
