"""An agent that researches questions in parallel, and keeps the answers of its model through a
crash. Run it with `python agent_loop.py`."""

from dataclasses import dataclass
from tempfile import TemporaryDirectory

from quorker import App, Retry, current_job

app = App("agent", runs_in="asyncio")
ROUNDS_BEFORE_RESTART = 2


@dataclass
class Plan:
    summary: str
    questions: list[str]


FACTS = {"leaves": "3 g", "water": "80 degrees", "time": "2 minutes"}


class Model:
    """Pretends to be a language model that asks for two facts at a time."""

    async def plan(self, notes: list[str]) -> Plan:
        summary = ", ".join(notes)
        return Plan(summary, [question for question in FACTS if question not in summary][:2])


class Web:
    """Pretends to be a search engine."""

    async def search(self, question: str) -> str:
        return FACTS[question]


model = Model()
web = Web()


@app.step(retry=Retry(max=5, base=2), timeout=120)
async def think(notes: list[str]) -> Plan:
    return await model.plan(notes)


@app.task(rate="10/s")
async def search(question: str) -> str:
    return await web.search(question)


async def research(question: str) -> str:
    job = await search.aenqueue(question)
    return (await think([f"{question}: {await job.aresult()}"])).summary


@app.task(durable=True)
async def agent(notes: list[str]) -> str:
    for _ in range(ROUNDS_BEFORE_RESTART):
        plan = await think(notes)
        if not plan.questions:
            return plan.summary
        notes = [plan.summary, *await current_job.agather(*map(research, plan.questions))]
    return await current_job.arestart(notes)  # The job continues with no step records to replay.


if __name__ == "__main__":
    with TemporaryDirectory() as data, app.node(data):
        print(agent.enqueue(["green tea"]).result())
