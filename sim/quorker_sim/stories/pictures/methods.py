"""Gives every kind of run the same methods for its pictures."""

# Only the runs of quorker's cluster need these modules.
__lazy_modules__ = [
    "quorker_sim.cluster.stories.pictures.jobs",
    "quorker_sim.cluster.stories.pictures.lease",
    "quorker_sim.cluster.stories.pictures.logs",
    "quorker_sim.cluster.stories.pictures.torn_write",
]

from quorker_sim.cases.units import instant_ns
from quorker_sim.cluster.stories.pictures.jobs import draw_jobs
from quorker_sim.cluster.stories.pictures.lease import draw_lease
from quorker_sim.cluster.stories.pictures.logs import draw_logs
from quorker_sim.cluster.stories.pictures.torn_write import draw_torn_write
from quorker_sim.stories.pictures.calls import draw_calls
from quorker_sim.stories.pictures.canvas import Picture, name_lanes
from quorker_sim.stories.pictures.explanation import draw_explanation
from quorker_sim.stories.pictures.members import draw_members
from quorker_sim.stories.questions import Questions


class Pictures(Questions):
    """Draws a run. `Run` and `SimulationRun` have these methods, which need matplotlib.

    An instant is a text such as "430ms", or a number of nanoseconds. Each method raises
    `InvalidInput` if the run has nothing that the picture could show.

    The pictures of a scenario use the story's names, such as member 1, job A and token 1.
    """

    def plot_members(
        self, begin: str | int = 0, end: str | int | None = None, *, messages: bool = False
    ) -> Picture:
        """Draw the faults, and each member's role and term over time.

        Args:
            begin: The first instant.
            end: The last instant. The default is the end of the run.
            messages: Whether to draw an arrow for each message between members.
        """
        picture = Picture(f"members of {self.title}")
        end_ns = None if end is None else instant_ns(end)
        draw_members(picture.figure, self.story, self.title, instant_ns(begin), end_ns, messages=messages)
        return picture

    def plot_logs(self, *instants: str | int, first: int | None = None) -> Picture:
        """Draw the members' logs side by side, 28 entries wide. A member that is down shows the log
        that it had in memory when it crashed.

        Args:
            *instants: When to look. The default is before the first fault, before members first
                truncate their logs, and at the end of the run.
            first: The first index to draw. The default is shortly before the logs differ.
        """
        picture = Picture(f"logs of {self.title}")
        draw_logs(picture.figure, self.story, self.title, [*map(instant_ns, instants)], first)
        return picture

    def plot_jobs(self, begin: str | int = 0, end: str | int | None = None) -> Picture:
        """Draw a scenario's backlog of jobs over time, the time from when each job was due to its
        end, and the `account` of each job as a bar. Of more than 12 jobs in that time, those that
        fared worst get a bar. The faults are shaded.

        Args:
            begin: The first instant.
            end: The last instant. The default is the end of the run.
        """
        picture = Picture(f"jobs of {self.title}")
        end_ns = None if end is None else instant_ns(end)
        draw_jobs(picture.figure, self._accounts, self.title, instant_ns(begin), end_ns)
        return picture

    def plot_lease(self, job_id: str | None = None) -> Picture:
        """Draw which workers held a job, its fetch or a lock with which token, for how long they
        worked, which reports the store refused, and the faults of that time.

        Args:
            job_id: The job's id, its name in the story, such as "A", or the resource of a lock. The
                default is that of the violation, or else the first with a refused report or a
                lost lease.
        """
        picture = Picture(f"leases of {self.title}")
        draw_lease(picture.figure, self.story, self.title, job_id)
        return picture

    def plot_torn_write(self, number: int = 1) -> Picture:
        """Draw a write to the log of which a power cut kept only some sectors. The run needs
        `files = true` under `[disk]`, and no `real`.

        Args:
            number: Which torn write of the run, counted from 1.
        """
        picture = Picture(f"torn write of {self.title}")
        draw_torn_write(picture.figure, self.story, self.title, number)
        return picture

    def plot_calls(self, begin: str | int = 0, end: str | int | None = None, *, kind: str = "") -> Picture:
        """Draw each call of the clients with its result, each fault, and each line of
        `cluster.log`. Of more than 40, the last 40 are drawn.

        Args:
            begin: The first instant.
            end: The last instant. The default is the end of the run.
            kind: The only kind of calls to draw, such as "enqueue". The default is all kinds.
        """
        self._calls((kind,) if kind else ())  # It refuses an unknown kind.
        picture = Picture(f"calls of {self.title}")
        end_ns = None if end is None else instant_ns(end)
        draw_calls(picture.figure, self.story, self.title, instant_ns(begin), end_ns, kind=kind)
        return picture

    def plot_explanation(self, limit: int = 40) -> Picture:
        """Draw the events that led to the violation, as a sequence diagram. Each session of
        PostgreSQL or Redis has its own line.

        Args:
            limit: The highest number of events.
        """
        picture = Picture(f"explanation of {self.title}")
        draw_explanation(picture.figure, self.story, f"{self.title}: what led to the violation", limit)
        if self.story.sentences:
            name_lanes(picture.figure, self.story.client_lane)
        return picture
