"""An operator who reads what quorker prints, and does exactly what it says."""

import json
import re
import shlex
import subprocess
from dataclasses import replace
from pathlib import Path

import trio

from quorker.cli import main
from quorker.cli.values import read_members
from quorker.telemetry.metrics import FINDINGS
from quorker.telemetry.samples import member_samples
from quorker_jepsen_like.waiting import poll, wait_until
from tests.support.remedies import ACTION, effects, state_of

_WITHOUT_CLUSTER = re.compile(r"restore (?!resume)|.* --data ")


class Operator:
    """Runs commands against the running member with the lowest id."""

    def __init__(self, capsys, caplog):
        self.cluster = None
        self._capsys, self._caplog = capsys, caplog

    async def run(self, line, codes=(0,), *, connects=True):
        words = shlex.split(line)
        if connects:
            words += [] if "--address" in words else ["--address", self.cluster.nodes[0].address]
            words += [] if "--timeout" in line else ["--timeout", "30"]
        code = await trio.to_thread.run_sync(main, words)
        printed = self._capsys.readouterr()
        assert code in codes, printed
        return printed

    async def status(self):
        return json.loads((await self.run("status -o json", (0, 4))).out)["findings"]

    def metric(self, code):
        samples = [sample for node in self.cluster.nodes for sample in member_samples(node) if sample]
        return sum(each.value for each in samples if each.metric is FINDINGS and each.labels[0] == code)

    async def sees(self, code):
        """Return the finding when the metrics, the log, `status` and `doctor` have shown it."""

        async def in_status():
            return next((each for each in await self.status() if each["code"] == code), None)

        async def in_doctor():
            return f"[{code}]" in (await self.run("doctor --timeout 0.5", (0, 1))).out or None

        await wait_until(lambda: self.metric(code), f"the metrics show {code}")
        await wait_until(lambda: f"[{code}]" in self._caplog.text, f"the log shows {code}")
        await poll(in_doctor, f"doctor shows {code}")
        return await poll(in_status, f"status shows {code}")

    async def sees_end(self, code):
        async def is_gone():
            return all(each["code"] != code for each in await self.status()) or None

        await wait_until(lambda: not self.metric(code), f"the metrics no longer show {code}")
        await poll(is_gone, f"status no longer shows {code}")

    async def plan(self, options=""):
        """Return the situation and the steps in the plan of `quorker doctor`, as two texts."""
        rows = json.loads((await self.run(f"doctor -o json {options}", (0, 1))).out)
        rows = [each for each in rows if each["result"] == "plan"]
        return ["\n".join(filter(None, (each[name] for each in rows))) for name in ("found", "remedy")]

    async def carries_out(self, advice, part, changes=None, *, member=None, options="", values=None):
        """Do what this `part` of the printed `advice` says, and return what its commands print.

        `advice` is a text or a finding. `part` quotes it as the source does, with {} for values.
        `values` replaces words such as FILE, and `options` are added to each command. --rejoin,
        --join and --data start `member` in that way, and --moved a tuple of members. Without
        `member`, the store must change exactly by `changes`, in the form of `remedies.effects`.
        """
        text = advice if isinstance(advice, str) else advice["remedy"]
        found = re.search(re.escape(part).replace(r"\{\}", ".+?"), text)
        assert found, f"{text!r} does not say {part!r}"
        said, printed = found[0], ""
        for name, value in (values or {}).items():
            said = re.sub(rf"\b{name}\b", str(value), said)
        before = self._state()
        for action in ACTION.finditer(said):
            printed += await self._do(action[0].strip("`"), member, options)
        if member is None:
            assert effects(before, self._state()) == (changes or {})
        return printed

    async def _do(self, action, member, options):
        match shlex.split(action):
            case ["quorker", command, *_]:
                line = f"{action.removeprefix('quorker ')} {options}"
                codes = {"doctor": (0, 1), "status": (0, 4)}.get(command, (0,))
                return (await self.run(line, codes, connects=not _WITHOUT_CLUSTER.match(line))).out
            case ["chmod", *_] as words:
                await trio.to_thread.run_sync(subprocess.check_call, words)
            case ["--rejoin"] | ["without", "--rejoin"] as words:
                await self.starts(member, rejoin=words[0] != "without")
            case ["--join"]:
                await self.starts(member, members={}, join=[self.cluster.nodes[0].address])
            case ["--moved", addresses]:
                for each in member:
                    await self.starts(each, moved=read_members((addresses,)))
            case ["--data", directory, *more]:
                assert more in ([], ["--id", str(member)])
                await self.starts(member, members={}, data_dir=Path(directory), rejoin=False)
            case _:  # the test uses these options itself
                return action
        return ""

    async def starts(self, member, **options):
        self.cluster.configs[member] = replace(self.cluster.configs[member], **options)
        await self.cluster.start(member)

    def _state(self):
        """Describe the store and the members, as the running member with the lowest id has them."""
        if not self.cluster or not self.cluster.nodes:
            return {}
        node = self.cluster.nodes[0]
        return {**state_of(node.replica.store), "members": node.status_now().members}
