"""`quorker job check` accepts exactly those edits of a body after which a job can continue and can
be undone. Bodies and edits are drawn from a seed."""

from collections import Counter
from functools import partial
from itertools import count
from random import Random
from typing import NamedTuple

import pytest

from quorker import App, Filter, current_job
from quorker.client.operations import run_sync
from quorker.durable.checking import check_job, read_unfinished

WEIGHTS = {"step": 8, "keyed": 1, "sleep": 3, "receive": 1, "child": 1, "uuid": 1, "gather": 1, "commit": 0.5}
EDITS = ("remove", "remove", "insert", "move", "argument", "rename", "undo", "branch")
HOUR = 3600


class Call(NamedTuple):
    """A line of a body. `site` tells equal calls apart, but only the test knows it."""

    site: int
    kind: str
    name: str
    argument: int
    branches: tuple = ()


def draw_call(random, sites, depth):
    [kind] = random.choices([*WEIGHTS], WEIGHTS.values())
    kind = "step" if depth and kind in ("gather", "commit") else kind
    branches = [draw_body(random, sites, 1) for _ in range(2)] if kind == "gather" else ()
    return Call(next(sites), kind, random.choice("abc"), random.randrange(2), tuple(branches))


def draw_body(random, sites, depth=0):
    return [
        draw_call(random, sites, depth)
        for _ in range(random.randint(1, 3) if depth else random.randint(3, 8))
    ]


def edited(random, sites, body, edit, depth=0):
    body, at = [*body], random.randrange(len(body))
    call = body[at]
    if call.branches and edit == "branch":
        body[at] = call._replace(branches=(random.choice(call.branches),))
    elif call.branches and random.random() < 0.7:
        body[at] = call._replace(
            branches=(edited(random, sites, call.branches[0], edit, 1), call.branches[1])
        )
    elif edit == "remove":
        del body[at]
    elif edit == "insert":
        body.insert(at, draw_call(random, sites, depth))
    elif edit == "move":
        body.insert(random.randrange(len(body)), body.pop(at))
    elif edit == "argument":
        body[at] = call._replace(argument=1 - call.argument)
    elif edit == "rename":
        body[at] = call._replace(name=random.choice("abc"))
    return body


def sites_in(body):
    return {call.site for call in body}.union(*(sites_in(each) for call in body for each in call.branches))


class Shop:
    """Runs bodies. A step returns the site of the call that has run it."""

    def __init__(self):
        self.app, self.site = App("edits"), None
        self.ran, self.undone, self.got = [], [], set()
        self.child = self.app.task(name="child")(lambda argument: argument)

    def deploy(self, body, with_undo, **options):
        self.steps = {
            name: self.app.step(self.work, name=name, undo=self.undo if name in with_undo else None)
            for name in "abc"
        }
        self.body = body

        def flow():
            self.run([*self.body, Call(-1, "receive", "end", 0)])

        return self.app.task(durable=True, **options)(flow)

    def work(self, argument):
        self.ran.append(self.site)
        return self.site

    def undo(self, argument, result):
        self.undone.append(result)

    def run(self, body):
        for call in body:
            self.site, step = call.site, self.steps.get(call.name)
            make = {
                "step": partial(step or print, call.argument),
                "keyed": lambda call=call, step=step: step.using(key=str(call.site))(call.argument),
                "sleep": partial(current_job.sleep, HOUR + call.site / 10),
                "receive": partial(current_job.wait_any, call.name, timeout=HOUR),
                "child": lambda call=call: self.child.enqueue(call.argument).result(),
                "uuid": current_job.uuid,
                "gather": partial(current_job.gather, *[partial(self.run, each) for each in call.branches]),
                "commit": current_job.commit,
            }[call.kind]
            try:
                result = make()
            except TimeoutError:
                continue
            if call.kind in ("step", "keyed"):
                self.got.add((call.site, result))


class EndNow(Filter):
    """Cancels a job where it stands, or lets it fail there if it has committed."""

    def performing(self, attempt):
        attempt.cancel("it must be undone")


def play(old, new, with_undo, hours, **options):
    """Deploy the new body under a waiting job. Return the verdict, the final state and the shop."""
    shop = Shop()
    with shop.app.testing() as store:
        job = shop.deploy(old, "ab").enqueue()
        store.run(hours * HOUR + 60)
        if job.state() != "Awaiting":
            return None, "", shop
        shop.deploy(new, with_undo, **options)
        [saved] = run_sync(shop.app, "", read_unfinished(shop.app))
        shop.records = saved.records
        got, verdict = {*shop.got}, check_job(shop.app, saved)
        shop.got = got  # restore the results, which the check has changed
        if options:
            job.requeue()
        store.run(20 * HOUR)
        return verdict, job.state(), shop


@pytest.mark.slow
def test_job_check_accepts_a_random_code_edit_exactly_if_the_job_can_still_be_replayed():
    seen = Counter()
    for seed in range(250):
        random, sites = Random(seed), count()
        old, edit = draw_body(random, sites), random.choice(EDITS)
        case = old, edited(random, sites, old, edit), "ac" if edit == "undo" else "ab", random.randrange(3)
        verdict, continued, shop = play(*case)
        if verdict is None:
            continue
        _, undone, undoing = play(*case, filters=[EndNow()])
        works = continued == "Succeeded" and undone in ("Deleted", "Failed")
        assert works or "Quarantined" in (continued, undone), seed
        assert works == (not verdict.problem), (seed, verdict, continued, undone)
        assert len(shop.ran) == len({*shop.ran}) or edit in ("move", "rename", "argument"), seed
        if continued == "Succeeded" and edit != "move":  # Swapping two equal calls changes nothing.
            assert all(site == result for site, result in shop.got), seed
        if works and not verdict.warnings and edit == "remove":
            slept = {(each.delay_ms - HOUR * 1000) // 100 for each in shop.records if each.kind == "sleep"}
            assert slept <= sites_in(case[1]), seed
        assert {*undoing.undone} <= {*undoing.ran, None}, seed
        seen[edit, works] += 1
        seen["only the undo"] += (continued, undone) == ("Succeeded", "Quarantined")
        seen["after the wait"] += verdict.problem.startswith("when the job continues")
        seen["equal call follows"] += works and any("has moved" in each for each in verdict.warnings)
        seen["ignored"] += works and bool(verdict.ignored)
    cases = [(edit, works) for edit in EDITS[:-1] for works in (False, True)]
    assert all(
        seen[each] for each in [*cases, "only the undo", "after the wait", "ignored", "equal call follows"]
    ), seen
