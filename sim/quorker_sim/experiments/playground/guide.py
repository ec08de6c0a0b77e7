"""Leads a visitor through the steps of one lesson.

Time stands still between two steps, so a lesson runs the same way however slowly it is read.
The visitor may also perform the actions of a step by hand, in any order or in parts. They are then
replaced by those of the lesson, so that its later texts stay true.
"""

from collections.abc import Callable
from dataclasses import dataclass

from quorker_sim.cluster.stories.narration.jobs import ShownJob
from quorker_sim.core_engine.members.driver import leader_of
from quorker_sim.experiments.playground.controls import Effect
from quorker_sim.experiments.playground.session import Playground, VisitorAction
from quorker_sim.experiments.views import NodeView, view_of


@dataclass(frozen=True, slots=True)
class GuideStep:
    """Describes one step of a lesson. The visitor reads `text` and presses `button`. That performs
    `actions`, and lets time pass until `until` is true. Each action is a verb with the role of a
    member in the lesson, such as the leader."""

    text: str
    button: str
    actions: tuple[str, ...]
    until: Callable[[Guide], object]


@dataclass(frozen=True, slots=True)
class Lesson:
    """Describes a lesson. If the visitor turns the `safeguard` off, the `mutant` is planted.
    The lesson then resumes at step `decisive`, and ends with the text `broken` instead of `held`.

    Texts name members by their roles: `{leader}` wins the first election, `{first}` and `{second}`
    are its followers, and `{holder}` is the first member whose worker gets the newest job.
    """

    title: str
    safeguard: str
    mutant: str
    steps: tuple[GuideStep, ...]
    decisive: int
    held: str
    broken: str
    seed: int = 1


class Guide:
    """Plays a lesson. `position` is the index of the current step, which is either running
    (`is_running`) or waiting for the visitor. The lesson begins at the step `position`."""

    def __init__(self, lesson: Lesson, *, is_safe: bool = True, position: int = 0) -> None:
        self.lesson = lesson
        self.playground = Playground(lesson.seed, mutant="" if is_safe else lesson.mutant)
        self._casts: list[dict[str, int]] = [{}]  # for each step so far, as it was when the last one ended
        self.position = 0
        self.is_running = False
        self._begun_ms: list[int] = []  # when each step of the lesson began
        self._by_hand: list[VisitorAction] = []  # what the visitor has done of the waiting step
        self._effects_by_hand: set[Effect] = set()
        while self.position < position and not self.is_over:
            self.begin_step()
            self.advance(self.playground.end_ms)

    @property
    def cast(self) -> dict[str, int]:
        """Return the member that has each role in the current step."""
        return self._casts[self.position]

    @property
    def is_over(self) -> bool:
        return self.position == len(self.lesson.steps) or self.playground.is_over

    def begin_step(self) -> None:
        if self.is_running or self.is_over:
            return
        self._begun_ms.append(self.playground.now_ms)
        planned = self._planned()
        if not self._by_hand:
            for action in planned:
                self.playground.act(action.verb, action.member)
        elif self._by_hand != planned:
            self.playground.repeat_with([*self.playground.actions[: -len(self._by_hand)], *planned])
        self._run_step()

    def act_by_hand(self, verb: str, member: int, peer: int) -> bool:
        """Perform an action if the waiting step asks for it, and return whether it does. A job is
        enqueued through the member that the lesson needs."""
        if self.is_running or self.is_over:
            return False
        if verb == "enqueue":
            member = next((each.member for each in self._planned() if each.verb == verb), member)
        effects = set(self.playground.controls.effects(verb, member, peer))
        if not effects or not effects <= self._missing_effects():
            return False
        self.playground.act(verb, member, peer)
        self._by_hand.append(self.playground.actions[-1])
        self._effects_by_hand |= effects
        if not self._missing_effects():
            self.begin_step()
        return True

    def _planned(self) -> list[VisitorAction]:
        """Return the actions of the current step."""
        words = (action.partition(" ") for action in self.lesson.steps[self.position].actions)
        return [
            VisitorAction(self.playground.now_ms, verb, self.cast.get(name, 0)) for verb, _, name in words
        ]

    def _missing_effects(self) -> set[Effect]:
        effects_of = self.playground.controls.effects
        planned = {effect for each in self._planned() for effect in effects_of(each.verb, each.member)}
        return planned - self._effects_by_hand

    def _run_step(self) -> None:
        self.is_running = True
        self._by_hand = []
        self._effects_by_hand = set()

    def advance(self, ms: int, until: Callable[[], object] = lambda: False) -> None:
        """Let time pass like `Playground.advance`, but at most to the end of the running step."""
        if self.is_running:
            self.playground.advance(ms, lambda: self._end_step_if_done() or until())

    def rewind(self, at_ms: int) -> None:
        """Go back into the step that was running at an earlier time."""
        self._begun_ms = [begun_ms for begun_ms in self._begun_ms if begun_ms <= at_ms]
        self.position = len(self._begun_ms) - 1
        del self._casts[self.position + 1 :]
        self._run_step()
        self.playground.actions = [each for each in self.playground.actions if each.at_ms <= at_ms]
        self.playground.seek(at_ms)

    def _end_step_if_done(self) -> bool:
        if self.lesson.steps[self.position].until(self):
            self._casts.append(self._next_cast())
            self.position = self.position + 1
            self.is_running = False
        return not self.is_running

    def _next_cast(self) -> dict[str, int]:
        cast = dict(self.cast)
        if not cast:
            first, second = (each for each in self.playground.case.nodes if each != self.leader)
            cast = {"leader": self.leader, "first": first, "second": second}
        if self.job().deliveries == 1:
            cast["holder"] = self.job().worker
        return cast

    def view(self) -> dict[str, object]:
        """Return what the page shows of the lesson, as JSON data. `member` is the first one on
        which the step acts, or 0."""
        lesson = self.lesson
        if self.is_over:
            outcome = "broken" if self.playground.violation else "held"
            text = getattr(lesson, outcome)
            button = ""
            member = 0
        else:
            outcome = ""
            text = lesson.steps[self.position].text
            button = lesson.steps[self.position].button
            member = next((each.member for each in self._planned()), 0)
        return {
            "title": lesson.title,
            "safeguard": lesson.safeguard,
            "position": self.position,
            "steps": len(lesson.steps),
            "text": text.format_map(self.cast),
            "button": button.format_map(self.cast),
            "member": member,
            "outcome": outcome,
            "is_running": self.is_running and not self.is_over,
        }

    # ------------------------------------------------------------------ for the conditions of steps

    @property
    def leader(self) -> int:
        """Return the running leader of the highest term, or 0."""
        node = leader_of(self.playground.cluster.nodes)
        return 0 if node is None else node.id

    def member(self, name: str) -> NodeView:
        return view_of(self.playground.cluster.nodes[self.cast[name]])

    def job(self) -> ShownJob:
        """Return the newest job, or an empty row if there is none."""
        return next(reversed(self.playground.narration.board.rows), ShownJob(""))

    def waited(self, seconds: float) -> bool:
        """Return whether `seconds` have passed since the visitor's last action."""
        return self.playground.now_ms >= self.playground.actions[-1].at_ms + seconds * 1_000

    @property
    def is_ready(self) -> bool:
        """Return whether there is a leader, and every worker has subscribed to jobs."""
        sessions = self.playground.narration.ledger.store.sessions.values()
        return sum(session.slots > 0 for session in sessions) == self.playground.case.subject.voters

    @property
    def is_working(self) -> bool:
        """Return whether the worker that holds the lease of the newest job has started it."""
        node = self.playground.cluster.nodes.get(self.job().worker)
        return any(client.in_hand for client in getattr(node, "colocated", ()))
