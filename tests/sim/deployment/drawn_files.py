"""Draws files with `[cluster]` that combine the whole vocabulary.

The public `deployments()` stays small and cheap. These files have what it avoids: several lasting
faults, zones, several changes of the members, slow networks, long leases and dozens of jobs. A file
depends only on its number, so that a campaign can name it.
"""

from quorker_core.version import VERSION
from quorker_sim.cluster.cases.deployments.safeguards import SAFEGUARDS
from quorker_sim.cluster.cases.deployments.vocabulary import CHANGES, FAULTS, OPS
from quorker_sim.world.randomness import Stream
from tests.sim.deployment.drawn_deploys import Deploying

LAST_SECOND = 8  # Every fault begins by then.
ZONES = {1: ["a"], 2: ["ab"], 3: ["abc", "abc", "aab"], 5: ["abcab", "aabbc"]}
SETTINGS = {
    "slots": (1, 4),
    "profile": ("fast",),
    "election_timeout": ("600ms", "1s"),
    "lease": ("5s", "6s", "30s", "2m"),
    "shutdown_timeout": ("1s", "2s"),
    "max_lost": (1, 2),
    "without": tuple([name] for name in SAFEGUARDS),
}
ROUND_TRIPS = ("10ms", "80ms", "450ms", "1200ms")
AMOUNTS = {
    "delay": ("20ms", "150ms", "700ms", "3s"),
    "by": ("-30s", "3s", "10m"),
    "rate": (0.5, 0.75, 0.9, 1.1, 1.4, 2),
    "share": (0.02, 0.2, 0.5),
    "torn": (False, True),
    "error": ("TimeoutError", "ValueError"),
}
APP = "tests.sim.deployment.drawn_app:app"
TASKS = ("pay", "call_partner", "mail", "convert", "book")
OF_TASKS = ("failing-task", "crashing-task")
CLOCKS = ("2030-01-01T08:59:55Z", "2025-06-01T00:00:20+02:00")
OF_DATA = ("lost-disk", "damaged-disk")
COMMON = ("kill", "sigterm", "partition", "partition", "partition", "replace-member")
OPTIONS_OF_CALLS = {
    "work": ("1s", "4s", "8s", "15s"),
    "delay": ("3s", "12s"),
    "priority": (-1, 5),
    "wait_for": ("2s", "12s"),
    "renew": (False,),
    "then": ("requeue", "forget"),
    "name": ("other",),
    "using": ({"unique": "order"}, {"tenant": "large"}, {"timeout": 3, "retry": {"max": 2, "base": 1}}),
    "consistency": ("linearizable",),
}


def drawn_file(number):
    """Return the file with this number, as a dict that `run` accepts."""
    file = Drawing(Stream(number, "file")).file()
    if "app" in file["cluster"]:
        Deploying(Stream(number, "deploy"), file).extend()
    return file


class Drawing:
    """Draws one file. `members` has those that exist, if each change so far is made."""

    def __init__(self, stream):
        self.pick = stream.choice
        count = self.pick((3, 3, 3, 3, 3, 5, 2, 1))
        self.members = [*range(1, count + 1)]
        self.last_member = count
        self.workers = range(1, self.pick((2, 3, 3, 4)))
        self.zones = []
        if self.is_one_in(2):
            self.zones = [*self.pick(ZONES[count])]
        self.may_lose_disk = count >= 3
        self.has_app = self.is_one_in(2)
        self.main_task = self.pick(TASKS)
        self.is_embedded = len(self.workers) <= count and self.is_one_in(4)

    def is_one_in(self, count):
        return self.pick(range(count)) == 0

    def file(self):
        cluster = self.cluster()
        times_ms = sorted(
            self.pick(range(1000, 1000 * LAST_SECOND, 500)) for _ in range(self.pick((1, 2, 3, 4)))
        )
        plan = [{"at": f"{at_ms}ms", **self.line()} for at_ms in times_ms]
        bursts = [
            {"at": line["at"], **self.enqueue(), "every": "0s", "times": 8}
            for line in plan
            if line.get("torn")
        ]
        return {
            "found": {"version": VERSION},  # It is not handwritten, so a fault may miss without a warning.
            "cluster": cluster,
            "plan": plan,
            "ops": [*self.ops(), *bursts],
        }

    def cluster(self):
        cluster = {"members": len(self.members), "workers": len(self.workers), "fetch_lease": "6s"}
        cluster["leader"] = self.pick(self.members)
        for key, values in SETTINGS.items():
            if self.is_one_in(4):
                cluster[key] = self.pick(values)
        if self.has_app:
            cluster |= {"app": APP, "work": {task: self.pick(("1s", "3s")) for task in (*TASKS, "report")}}
        if self.has_app and self.is_one_in(2):
            cluster["clock"] = self.pick(CLOCKS)
        if self.is_one_in(8):
            cluster["until"] = self.pick(("12s", "30s"))
        if self.is_embedded:
            cluster["embedded"] = True
        if self.zones:
            cluster["zones"] = self.zones
        if self.zones and not self.is_embedded and self.is_one_in(3):
            cluster["worker_zones"] = [self.pick(self.zones) for _ in self.workers]
        if len({*self.zones}) != 1 and self.is_one_in(4):
            cluster["round_trip"] = self.pick(ROUND_TRIPS)
        return cluster

    # ------------------------------------------------------------------ the plan

    def line(self):
        words = [*FAULTS, *CHANGES, *COMMON]
        words += OF_TASKS if self.has_app else ()
        if not self.may_lose_disk:
            words = [word for word in words if word not in OF_DATA]
        if self.is_embedded:
            words.remove("add-worker")
        if len(self.members) == 1:
            words = [
                word for word in words if word not in ("deaf", "mute", "remove-member", "replace-member")
            ]
        if self.last_member == 7:
            words = [word for word in words if word not in ("add-member", "replace-member")]
        word = self.pick(words)
        if word in CHANGES:
            return {"kind": word, **self.change(word)}
        return {"kind": word, **self.fault(word)}

    def change(self, word):
        keys = {}
        if word == "add-worker":
            self.workers = range(1, len(self.workers) + 2)
            return {"zone": self.pick(self.zones)} if self.zones else {}
        if word != "add-member":
            keys["member"] = self.pick(self.members)
            self.members.remove(keys["member"])
        elif self.zones:
            keys["zone"] = self.pick(self.zones)
        if word != "remove-member":
            self.last_member += 1
            self.members.append(self.last_member)
        return keys

    def fault(self, word):
        keys = self.target(word)
        for key in (each for each in FAULTS[word].keys if each in AMOUNTS):
            keys[key] = self.pick(AMOUNTS[key])
        if word in OF_TASKS and self.has_app:
            keys |= {"task": self.main_task, **self.pick(({}, {}, {"args": [1]}))}
        if "from" in FAULTS[word].keys and self.is_one_in(2):
            keys["from"] = self.pick(self.other_sides(keys))
        if not self.is_one_in(2):
            keys["for"] = self.pick(("1s", "3s", "14s"))
        if keys.get("torn") and ("worker" in keys or keys.get("target") in ("holder", "workers")):
            del keys["torn"]
        if word in OF_DATA:
            self.may_lose_disk = False
        return keys

    def target(self, word):
        if word in OF_TASKS:
            return self.pick(({}, {}, {"worker": self.pick(self.workers)}))
        targets = [{"target": "leader"}, {"member": self.pick(self.members)}, {"target": "follower"}]
        if word in OF_DATA:
            return self.pick(targets)
        if len(self.members) > 2:
            targets.append({"member": self.members[-2:]})
        if word not in ("deaf", "mute"):
            targets.append({"target": "members"})
        if FAULTS[word].of_workers:
            targets += [{"target": "holder"}, {"target": "workers"}, {"worker": self.pick(self.workers)}]
        if len({*self.zones}) > 1:
            targets += 4 * [{"zone": self.pick(self.zones)}]
        return {**self.pick(targets)}

    def other_sides(self, target):
        """Return the values of `from` that leave somebody on the other side."""
        if "zone" in target:
            return [zone for zone in self.zones if zone != target["zone"]]
        if "worker" in target or target.get("target") == "workers":
            if self.is_embedded:
                return ["all"]
            return ["members", [self.pick(self.members)]]
        others = [[each] for each in self.members if "member" in target and each < self.members[-2:][0]]
        return ["clients", "all", *(each for each in others if each != [target["member"]])]

    # ------------------------------------------------------------------ the calls

    def enqueue(self, task=None):
        call = {"task": task or self.pick(TASKS), "args": ["$n"]}
        return {"kind": "enqueue", **(call if self.has_app else {})}

    def ops(self):
        """Yield the calls. None is made just when a fault begins."""
        yield {"at": "125ms", "kind": "write", "every": "1s", "times": LAST_SECOND + 3}
        jobs = self.pick((1, 2, 5, 12, 36))
        if self.has_app and self.main_task in ("book", "call_partner"):  # They run one or two at a time.
            jobs = min(jobs, 5)
        yield {
            "at": "210ms",
            **self.enqueue(self.main_task),
            "work": self.pick(("2s", "8s")),
            "every": "50ms",
            "times": jobs,
        }
        for place in range(self.pick((0, 1, 2, 3))):
            word = self.pick([*(each for each in OPS if each != "set-rule"), "enqueue", "lock"])
            op = {"at": f"{330 + 20 * place + 1000 * self.pick(range(LAST_SECOND + 2))}ms", "kind": word}
            op |= self.enqueue() if word == "enqueue" else {}
            for key in (each for each in OPS[word].keys if each in OPTIONS_OF_CALLS):
                if (key == "using" and not self.has_app) or (word, key) == ("enqueue", "name"):
                    continue
                if key == "work" or self.is_one_in(3):
                    op[key] = self.pick(OPTIONS_OF_CALLS[key])
            if self.is_one_in(2):
                op["worker"] = self.pick(self.workers)
            if word == "fetch":
                yield {"at": "270ms", "kind": "offer"}
            yield op
